import { invariant } from '../../core/invariant.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { segmentOf } from '../../core/hash-tree.js';
import { DEFAULT_LIMITS } from '../../core/limits.js';
import { sortedKeyBytes, type MemoryPlan } from '../../core/memory-plan.js';
import { hash32 } from '../../core/records/hash.js';
import {
  hasExpiry,
  hasIntent,
  haveSameHeader,
  HEADER_BYTES,
  isIntact,
  isPlainRecord,
} from '../../core/records/record.js';
import { isDecisionKey } from '../../core/transactions/decision.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { Store } from '../../io/ports/store.js';
import type { HeldKey } from './held-key.js';
import { ChangeTimes } from './change-times.js';
import type { CorruptKeys } from '../store/corrupt-keys.js';
import { FINGERPRINT_SEED_BYTES } from '../cache/fingerprint.js';
import { KeyIndex } from '../cache/key-index.js';
import { LockAges } from '../paxos/lock-ages.js';
import { NOWHERE, RecordRing } from '../cache/record-ring.js';
import { SortedKeys } from '../cache/sorted-keys.js';
import { isRecordKey, userKeyOf } from '../store/layout.js';
import { StoredKeys } from '../store/stored-keys.js';
import type { Trees } from '../merkle/trees.js';
import type { ChangeBuffer } from './change-buffer.js';
import type { Snapshots } from '../snapshots/snapshots.js';
import { OpenRecords } from '../paxos/open-records.js';

const DURING_BATCH = 'the index was taken for the disk while a batch was being written';

/** The keys of a group that is being committed. */
export interface CommittingKeys {
  /** Whether a key with this hash is in the group. */
  mentions(keyHash: number): boolean;
}

/**
 * What memory knows of the records on disk: their headers, some of the records themselves, the order
 * of some keys, the hash trees, and which records are damaged.
 *
 * This knowledge must match the disk exactly, because writes are decided by it. That holds because
 * the group commit, the only writer of the store, reports each batch here after its sync. What a
 * read has found is remembered only if no batch has changed the key since the read began.
 * ../README.md has the whole argument.
 */
export class KnownRecords {
  /** The records of earlier moments, for backups. */
  snapshots: Snapshots | undefined;

  /** True while a batch is being written that removes records. Reads may miss them already. */
  isRemoving = false;
  /**
   * By about how many bytes records have shrunk or gone, less what they have grown since. The store
   * frees that space only when it compacts. Whoever starts a compaction subtracts the bytes.
   */
  releasedBytes = 0;

  readonly index: KeyIndex;
  readonly sortedKeys: SortedKeys;
  readonly lockAges: LockAges;
  readonly open: OpenRecords;
  readonly storedKeys: StoredKeys;
  readonly #records: RecordRing;
  readonly #changes = new ChangeTimes();
  /** The group that is being committed. A read may see its keys before or after the change. */
  #committing: CommittingKeys | undefined;

  constructor(
    private readonly store: Store,
    { clock, log, random }: Omit<SystemPorts, 'timers'>,
    private readonly memory: MemoryPlan,
    readonly trees: Trees,
    readonly corrupt: CorruptKeys,
    readonly changeBuffer?: ChangeBuffer,
  ) {
    this.lockAges = new LockAges(clock);
    this.open = new OpenRecords(clock);
    this.index = new KeyIndex(memory.indexBytes, random.bytes(FINGERPRINT_SEED_BYTES));
    this.sortedKeys = new SortedKeys(() => sortedKeyBytes(this.index.unusedBytes));
    this.#records = new RecordRing(memory.recordBytes);
    this.storedKeys = new StoredKeys(
      store,
      log,
      this.index,
      trees,
      this.open,
      corrupt,
      (key, keyHash) => this.foundCorrupt(key, keyHash),
    );
  }

  /**
   * Where the items end that one read of the store may ask for, from `start` on and up to `last`.
   * LevelDB tells the size of a record only by reading it. So a read takes as many keys as would fit
   * into a sixteenth of the memory if each unknown record were the largest. At least one.
   */
  endOfRead(items: readonly { readonly key: Uint8Array }[], start: number, last: number): number {
    const { index, storedKeys } = this;
    const largest = Math.max(index.largest, storedKeys.complete ? 0 : DEFAULT_LIMITS.maxValueBytes);
    let room = this.memory.totalBytes / 16;
    if ((last - start) * largest <= room) return last;
    let end = start;
    while (end < last && room > 0) {
      const { key } = items[end++] as { key: Uint8Array };
      room -= index.bytesOf(key) ?? (this.mayHave(key) ? largest : 0);
    }
    return end;
  }

  /** Whether memory knows what is on disk for the key. If so, `held.stored` is set to it. */
  recall(held: HeldKey): boolean {
    invariant(this.#committing === undefined, DURING_BATCH);
    held.stored = this.index.get(held.key);
    return held.stored !== undefined || !this.mayHave(held.key);
  }

  /** False: the key is not on disk. No batch may be in progress. */
  mayHave(key: Uint8Array): boolean {
    return !this.storedKeys.complete || this.index.mayHave(key);
  }

  /**
   * The header of the record on disk, synced. Undefined if it is not known, or if the batch that
   * is being written may have changed it: once a reader has seen the new record, none may see the
   * old one.
   */
  header(key: Uint8Array, keyHash: number): Uint8Array | undefined {
    if (this.#committing?.mentions(keyHash) === true) return undefined;
    return this.index.get(key);
  }

  /** As {@link header}, in the form of {@link KeyIndex.copyHeader}. */
  copyHeader(key: Uint8Array, keyHash: number, target: Uint8Array): number | undefined {
    if (this.#committing?.mentions(keyHash) === true) return undefined;
    return this.index.copyHeader(key, target);
  }

  /**
   * As {@link header}, for any key of the store. It does not count as a use of the key, because
   * background work reads all keys.
   */
  expectedHeader(storeKey: Uint8Array): Uint8Array | undefined {
    if (!isRecordKey(storeKey)) return undefined;
    const key = userKeyOf(storeKey);
    const header = new Uint8Array(HEADER_BYTES);
    return this.copyHeader(key, hash32(key), header) === undefined ? undefined : header;
  }

  /** Whether memory knows that the key has no record, also while a batch is being written. */
  isAbsent(key: Uint8Array, keyHash: number): boolean {
    return !this.mayHave(key) && this.#committing?.mentions(keyHash) !== true;
  }

  /** As {@link header}, for the whole record. It is a view: copy it before the cache changes. */
  record(key: Uint8Array, keyHash: number): Uint8Array | undefined {
    const header = this.header(key, keyHash);
    return header && this.recordWith(header);
  }

  /** The cached record with this header, as a view. */
  recordWith(header: Uint8Array): Uint8Array | undefined {
    return this.#records.get(this.#records.find(header));
  }

  /** Take this before reading the disk, and pass it to {@link learn} with the record. */
  get moment(): number {
    return this.#changes.now;
  }

  /** Whether the record is the same as at that moment, and no read can have seen another one. */
  isUnchanged(keyHash: number, moment: number): boolean {
    return (
      this.#changes.isUnchanged(keyHash, moment) && this.#committing?.mentions(keyHash) !== true
    );
  }

  /**
   * Whether a read that began at `moment` has found what was written: an intact record, or none, as
   * the index says. If not, the key is noted as damaged. Damage to a key, or to the store's own
   * fields, leaves no bad checksum. It hides the record, and shows an older one or none.
   */
  confirms(
    key: Uint8Array,
    keyHash: number,
    record: Uint8Array | undefined,
    moment: number,
  ): boolean {
    if (record !== undefined && !isIntact(keyHash, record)) {
      this.foundCorrupt(key, keyHash);
      return false;
    }
    if (this.isRemoving || !this.isUnchanged(keyHash, moment)) return true;
    if (!this.index.contradicts(key, record)) return true;
    // The store tells whoever has opened it of a damaged file.
    this.store.checkFiles?.().catch(() => {});
    this.forget(key, keyHash);
    this.corrupt.add(key, keyHash, true);
    return false;
  }

  /**
   * Remembers an intact record that was read, unless it may have been replaced since the read
   * began.
   */
  learn(key: Uint8Array, keyHash: number, record: Uint8Array, moment: number): void {
    if (!this.#changes.isUnchanged(keyHash, moment)) return;
    // If a batch is being written, its record of the key is remembered after it.
    if (this.index.get(key) === undefined) this.index.set(key, record);
    if (this.#records.find(record) === NOWHERE) this.#records.add(record, this.index.size);
  }

  /**
   * Whether memory knows that the record with this header is on disk. Always false for records
   * that expire: a horizon may hide them, and the header does not tell. No batch may be in
   * progress.
   */
  isOnDisk(key: Uint8Array, header: Uint8Array): boolean {
    invariant(this.#committing === undefined, DURING_BATCH);
    if (header.length !== HEADER_BYTES || hasExpiry(header)) return false;
    const held = this.index.get(key);
    return held !== undefined && haveSameHeader(held, header);
  }

  /**
   * Call this before the batch of `group` is written, in which `winners` have new records. Then
   * call {@link remember} or {@link lost}.
   */
  willCommit(group: CommittingKeys, winners: readonly HeldKey[]): void {
    this.#committing = group;
    const newKeys: Uint8Array[] = [];
    for (const held of winners) if (held.stored === undefined) newKeys.push(held.key);
    this.sortedKeys.willWrite(newKeys);
  }

  /** The batch failed, and may be on disk or not. */
  lost(winners: readonly HeldKey[]): void {
    this.snapshots?.letGoAll('a write to its disk failed');
    this.#committing = undefined;
    for (const { key } of winners) this.index.leaveOut(key);
    this.#anyMayHaveChanged();
  }

  /** The new records are on disk. Call this before any answer, and before {@link remember}. */
  wrote(winners: readonly HeldKey[]): void {
    for (const held of winners) {
      const winner = held.winner as Uint8Array;
      this.trees.replace(held.keyHash, held.stored, winner);
      this.open.stored(held.key, winner);
      held.lockAgeMs = this.lockAges.stored(held.key, winner);
    }
    this.changeBuffer?.wrote(winners);
  }

  /** Remembers the records that the group has read or written. */
  remember(lookedUp: readonly HeldKey[], winners: readonly HeldKey[]): void {
    for (const { key, stored, storedBytes, winner } of lookedUp) {
      if (stored !== undefined && winner === undefined) this.index.set(key, stored, storedBytes);
    }
    for (const { key, keyHash, stored, storedBytes = stored?.length, winner } of winners) {
      const record = winner as Uint8Array;
      // If the index does not have the earlier record, it was read.
      this.#release(this.index.set(key, record) ?? (storedBytes ?? record.length) - record.length);
      // A key that is read stays in memory.
      const keys = this.index.size;
      const isKept = stored !== undefined && this.#records.replace(stored, record, keys);
      if (!isKept && isReadByNextRound(key, record)) this.#records.add(record, keys);
      this.#changes.changed(keyHash);
    }
    this.sortedKeys.wrote();
    this.#committing = undefined;
  }

  /** The record of the key, which had this header, has been deleted from the disk. */
  removed(key: Uint8Array, keyHash: number, header: Uint8Array): void {
    this.#release(this.index.remove(key) ?? header.length);
    this.sortedKeys.remove(key);
    // A walk in progress may still bring the record. It skips keys that are left out.
    if (!this.storedKeys.complete) this.index.leaveOut(key);
    this.#changes.changed(keyHash);
    this.trees.replace(keyHash, header, undefined);
    this.open.stored(key, undefined);
  }

  /** The record of the key on disk is damaged. */
  foundCorrupt(key: Uint8Array, keyHash: number): void {
    this.forget(key, keyHash);
    this.corrupt.add(key, keyHash);
  }

  /** The key has been repaired, and the digest of its segment computed again. */
  repaired(key: Uint8Array, keyHash: number, record?: Uint8Array): void {
    this.changeBuffer?.repaired(key, keyHash, record);
    this.forget(key, keyHash);
    this.lockAges.forget();
    this.corrupt.delete(key);
    if (record) this.trees.dropTimes(partitionOf(keyHash)).note(segmentOf(keyHash), record);
    this.open.stored(key, record);
  }

  /** Forgets everything, because the disk may have changed. */
  clear(): void {
    this.changeBuffer?.end();
    this.#anyMayHaveChanged();
    this.#changes.willChange();
    this.storedKeys.clear();
    this.trees.clear();
    this.corrupt.clear();
  }

  /** Empties the index, and starts a walk that fills it. No batch may be in progress. */
  walk(): void {
    invariant(this.#committing === undefined, DURING_BATCH);
    this.#changes.anyChanged();
    this.sortedKeys.clear();
    this.storedKeys.walk();
  }

  /** As {@link walk}, but forgets everything, also the trees. No batch may be in progress. */
  rebuild(): void {
    this.#anyMayHaveChanged();
    this.trees.clear();
    this.walk();
  }

  /** Forgets the record, and keeps reads in progress from remembering an older one. */
  forget(key: Uint8Array, keyHash: number): void {
    this.index.leaveOut(key);
    this.sortedKeys.add(key);
    this.#changes.changed(keyHash);
  }

  #release(bytes: number): void {
    this.releasedBytes = Math.max(this.releasedBytes + bytes, 0);
  }

  #anyMayHaveChanged(): void {
    this.lockAges.forget();
    this.#changes.anyChanged();
    this.sortedKeys.clear();
  }
}

/**
 * A key that has had a round is likely to have another, whose prepare reads the whole record.
 * Intents and decisions are usually replaced without a prepare.
 */
function isReadByNextRound(key: Uint8Array, record: Uint8Array): boolean {
  return !isPlainRecord(record) && !hasIntent(record) && !isDecisionKey(key);
}
