import { partitionOf } from '../../core/cluster/placement.js';
import { invariant } from '../../core/invariant.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { hash32 } from '../../core/records/hash.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { compareRecords, encodeRecord, hasIntent, isIntact } from '../../core/records/record.js';
import { compareKeys, lowerBound, keyAfter } from '../../core/scans/key-range.js';
import { isChangedAfter } from '../../core/scans/snapshot-time.js';
import type { ApplyCall, ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';
import { readFirstPage, type StoreCursor, type StoreView } from '../../io/ports/store.js';
import { PageFiller } from '../reads/page-filler.js';
import { recordRange, userKeyOf } from '../store/layout.js';
import { HorizonTable } from '../store/horizon-table.js';
import {
  decodeIntent,
  resolveIntent,
  type AttemptOutcome,
  type Intent,
} from '../../core/transactions/intents/intent.js';
import { higherVersion, successorOf } from '../../core/records/version.js';
import { KnownChanges } from './known-changes.js';
import { toLatin1 } from '../../core/bytes.js';

/** The memory that a late record takes in addition to its bytes. */
const LATE_OVERHEAD_BYTES = 300;
/** The entries per read. This is small, because writes wait while the entries are checked. */
const ENTRIES_PER_READ = 256;
/**
 * Pages are built without tombstone GC horizons. The current horizons could hide values that
 * expired only after the snapshot time.
 */
const NO_HORIZONS = new HorizonTable();

/**
 * One replica's part of a backup snapshot. README.md explains why the result is consistent. It
 * takes a *view* (a LevelDB snapshot) just before the first change after the snapshot time. Writes
 * with versions from before the snapshot time may still arrive afterwards. These *late* records are
 * kept in memory.
 *
 * `beforeBatch` collects late records until `stopCollecting`. Then `complete` resolves the intents
 * of transactions, after which `page` reads the view merged with the late records.
 */
export class ReplicaSnapshot {
  #view: StoreView | undefined;
  /** The newest late record of each key, until the snapshot is complete. */
  readonly #lateByKey = new Map<string, KeyRecord>();
  /**
   * What later records tell about the requests that were in flight at the snapshot time.
   */
  readonly #knownChanges: KnownChanges;
  /** The memory of the late records, intents and known changes. */
  bytes = 0;
  /**
   * The records with transaction intents that may have committed at or before the snapshot time.
   */
  readonly #intents: KeyRecord[] = [];
  /** Set by {@link stopCollecting}. */
  isClosed = false;
  /** The late records in key order. Undefined until the snapshot is complete. */
  #sortedLate: readonly KeyRecord[] | undefined;

  constructor(
    readonly snapshotMs: number,
    /** For each partition, whether the replica served it when the snapshot was requested. */
    readonly served: readonly boolean[],
    private readonly takeView: () => StoreView,
    /** Returns the memory that the replica's snapshots have left. */
    private readonly freeBytes: () => number,
    private readonly keyGroups: boolean,
  ) {
    this.#knownChanges = new KnownChanges(keyGroups, (bytes) => this.#reserve(bytes));
  }

  get isReadable(): boolean {
    return this.#sortedLate !== undefined;
  }

  /**
   * Call this with the accepted calls of each batch, before it is written. A plain write is collected
   * even if it loses to the one on disk, because the winner may be from after the snapshot time.
   * Throws if the view cannot be taken, or the memory limit is exceeded.
   */
  beforeBatch(calls: readonly ApplyCall[], wallMs: number): void {
    const { snapshotMs } = this;
    if (this.#view === undefined) {
      // No view is needed yet if the snapshot time has not passed, and no write is from after it.
      if (wallMs <= snapshotMs && !calls.some(({ record }) => isChangedAfter(record, snapshotMs)))
        return;
      this.#view = this.takeView();
    }
    for (const { key, keyHash, record } of calls) {
      if (this.served[partitionOf(keyHash)] !== true) continue;
      if (isChangedAfter(record, snapshotMs)) {
        this.#knownChanges.collect(key, record, snapshotMs);
        continue;
      }
      if (hasIntent(record)) this.#collectIntent(key, record);
      this.#collectLate(key, record);
    }
  }

  /** Keeps the record if it has an intent that was placed at or before the snapshot time. */
  #collectIntent(key: Uint8Array, record: Uint8Array): void {
    if ((decodeIntent(record)?.placedAt.wallMs ?? Infinity) > this.snapshotMs) return;
    this.#intents.push(this.#copyWithinLimit(key, record));
  }

  #collectLate(key: Uint8Array, record: Uint8Array): void {
    const name = toLatin1(key);
    const before = this.#lateByKey.get(name);
    if (before !== undefined && compareRecords(record, before.record) <= 0) return;
    this.#lateByKey.set(name, this.#copyWithinLimit(key, record));
  }

  /** Copies a record, and counts it towards the memory limit. Throws if that is exceeded. */
  #copyWithinLimit(key: Uint8Array, record: Uint8Array): KeyRecord {
    // A late record's key is held twice: as bytes, and as a string in `#lateByKey`.
    this.#reserve(2 * key.length + record.length + LATE_OVERHEAD_BYTES);
    // Copy both, because subarrays would keep whole messages in memory.
    return new KeyRecord(new Uint8Array(key), new Uint8Array(record));
  }

  #reserve(bytes: number): void {
    if (bytes > this.freeBytes())
      throw new Error('too much was written just as it began. Pause bulk loads, or raise memory');
    this.bytes += bytes;
  }

  /**
   * Closes the snapshot to further late records, and takes the view if there is none yet. No batch
   * may be in flight.
   */
  stopCollecting(): void {
    this.#view ??= this.takeView();
    this.isClosed = true;
  }

  /**
   * Makes the snapshot readable. A transaction that committed at or before the snapshot time may
   * have left intents in place of its values. Each such intent is turned into a late record with
   * its value. `intentKeys` are the keys that have intents in the view.
   */
  async complete(
    intentKeys: readonly Uint8Array[],
    fetchOutcome: (intent: Intent) => Promise<AttemptOutcome>,
  ): Promise<void> {
    invariant(this.isClosed, 'a snapshot would resolve its intents while more can arrive');
    for (const key of intentKeys) {
      const cursor = (this.#view as StoreView).cursor(recordRange(key, keyAfter(key)));
      const [entry] = await readFirstPage(cursor, 1);
      const record = entry?.[1];
      const isServed = this.served[partitionOf(hashKey(key, this.keyGroups))] === true;
      if (record && isServed && isIntact(hash32(key), record)) this.#collectIntent(key, record);
    }
    const resolving = this.#intents.splice(0).map(async ({ key, record }) => {
      const outcome = await fetchOutcome(decodeIntent(record) as Intent);
      if (outcome.kind === 'aborted' || outcome.version.wallMs > this.snapshotMs) return;
      const fields = resolveIntent(record, outcome);
      // `changed` is the version of the key's last change. If that is not this transaction's, then
      // the transaction only read the key, or a newer write supersedes its value.
      if (fields.changed !== outcome.version) return;
      // The value must win over the record with the intent. That record's version is higher than
      // the transaction's if a LINEARIZABLE read has stored the record again.
      const version = higherVersion(outcome.version, successorOf(fields.version));
      this.#collectLate(key, encodeRecord(key, { ...fields, version }));
    });
    await Promise.all(resolving);
    this.#sortedLate = [...this.#lateByKey.values()].sort((a, b) => compareKeys(a.key, b.key));
    this.#lateByKey.clear();
  }

  /** Reads one page of a complete snapshot, in ascending order. Rejects with a StoreError. */
  async page(request: ReplicaScan): Promise<ReplicaPage> {
    const page = new PageFiller(request, NO_HORIZONS);
    const sortedLate = this.#sortedLate;
    invariant(sortedLate !== undefined, 'a snapshot would be read without its late records');
    const indexOf = (bound: Uint8Array): number => lowerBound(sortedLate, bound, ({ key }) => key);
    const from = indexOf(request.gte);
    // An empty `lt` means no upper bound.
    const to = request.lt.length === 0 ? sortedLate.length : indexOf(request.lt);
    // A page examines at most `examineBudget` keys. Take one more, or a page that used up its
    // budget would seem to have reached the end of the range.
    const late = sortedLate.slice(from, Math.min(to, from + page.examineBudget + 1));
    const cursor = (this.#view as StoreView).cursor(recordRange(request.gte, request.lt));
    try {
      const hasReachedEnd = await fillPage(page, cursor, late, this.keyGroups);
      const filled = hasReachedEnd ? page.buildFinalPage() : page.buildPartialPage();
      return this.#knownChanges.correct(filled, request);
    } finally {
      await cursor.close();
    }
  }

  async release(): Promise<void> {
    await this.#view?.close();
  }
}

/**
 * Merges stored and late records into the page. Returns true if all of them fit, and false if the
 * page filled up first.
 */
async function fillPage(
  page: PageFiller,
  cursor: StoreCursor,
  late: readonly KeyRecord[],
  keyGroups: boolean,
): Promise<boolean> {
  let lateIndex = 0;
  for (;;) {
    const entries = await cursor.next(Math.min(page.remainingEntries + 1, ENTRIES_PER_READ));
    if (entries.length === 0)
      return late
        .slice(lateIndex)
        .every(({ key, record }) => addNewest(page, keyGroups, key, record));
    for (const [storeKey, stored] of entries) {
      const key = userKeyOf(storeKey);
      let lateRecord: Uint8Array | undefined;
      // Add the late records that sort before this key, and pick up the one for the key itself.
      for (let next = late[lateIndex]; next !== undefined; next = late[++lateIndex]) {
        const order = compareKeys(next.key, key);
        if (order > 0) break;
        if (order === 0) lateRecord = next.record;
        else if (!addNewest(page, keyGroups, next.key, next.record)) return false;
      }
      if (!addNewest(page, keyGroups, key, stored, lateRecord)) return false;
    }
  }
}

/** Adds the newer of a key's stored and late record. Returns false if the page is full. */
function addNewest(
  page: PageFiller,
  keyGroups: boolean,
  key: Uint8Array,
  record: Uint8Array,
  late?: Uint8Array,
): boolean {
  if (page.isFull) return false;
  const keyHash = hashKey(key, keyGroups);
  // Keys of partitions that were not requested are skipped.
  if (!page.isRequested(keyHash)) page.markExamined(key);
  else if (!isIntact(keyHash, record)) page.addCorrupt(key);
  else return page.add(key, keyHash, late && compareRecords(late, record) > 0 ? late : record);
  return true;
}
