// The last step of tombstone garbage collection: deleting records from the disk. A committed
// horizon *hides* the tombstones and expired values below it, which then count as absent.

import { KvError } from '../../core/errors.js';
import { SEGMENTS } from '../../core/hash-tree.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { isHidden } from '../../core/records/horizon.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { hasExpiry, haveSameHeader, headerOf, isIntact } from '../../core/records/record.js';
import { readWallMs } from '../../core/records/version.js';
import type { Log } from '../../io/ports/log.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { assertMayDrop } from '../commit/invariants.js';
import type { KnownRecords } from '../commit/known-records.js';
import { STOPPING } from '../failure.js';
import type { DropTimes } from '../merkle/drop-times.js';
import { segmentOfEntry, userKeyOfEntry } from '../store/layout.js';
import { readIndexedRecords, readScattered } from '../store/segment-index.js';
import type { HorizonTable } from '../store/horizon-table.js';

/** The approximate number of keys per step. Writes wait while a step removes records. */
const STEP_KEYS = 1_024;
/** Writes also wait while a removal rereads records. These limit their number and size. */
const MAX_REMOVAL_READS = 256;
const MAX_REMOVAL_BYTES = 1024 * 1024;

export interface HiddenRecordsOptions {
  readonly table: HorizonTable;
  readonly store: Store;
  /** The store's only writer. */
  readonly commit: GroupCommit;
  /**
   * What is known in memory about the stored records: Merkle trees, cached headers (checksum,
   * version and flags) and recent changes.
   */
  readonly known: KnownRecords;
  readonly log: Log;
}

/** One pass over a partition. */
interface Pass {
  readonly partition: number;
  readonly horizon: Uint8Array;
  /**
   * For each segment, its *drop time*: the earliest horizon that could hide one of its records. A
   * segment is *due* when the horizon has reached that time.
   */
  readonly dropTimes: DropTimes;
  /** The estimated average number of keys in a segment. */
  readonly keysPerSegment: number;
}

/** Record headers by *entry key*: the record's key in the store's index of keys by segment. */
type HeaderByEntry = Map<Uint8Array, Uint8Array>;

/**
 * Removes hidden records in the background. It reads only the segments whose drop time the horizon
 * has reached, and writes continue while it reads. If a crash or a disk failure interrupts it,
 * those segments remain due, and are processed later.
 */
export class HiddenRecords {
  readonly #waitingPartitions = new Set<number>();
  /** Partitions for which a read error has been logged. */
  readonly #unreadable = new Set<number>();
  #work: Promise<void> | undefined;
  #stopping = false;
  /** How many records have been removed since the start. */
  dropped = 0;

  constructor(private readonly options: HiddenRecordsOptions) {}

  /** Schedules the removal of the records that the partition's committed horizon hides. */
  scheduleDrop(partition: number): void {
    if (!this.#mayHaveHiddenRecords(partition)) return;
    this.#waitingPartitions.add(partition);
    this.#work ??= this.#dropWaiting();
  }

  /** Processes all partitions. Resolves when no hidden records are left, or the disk has failed. */
  async dropAll(): Promise<void> {
    for (let partition = 0; partition < PARTITIONS; partition++) this.scheduleDrop(partition);
    await this.#work;
  }

  /** Stops removing records, and resolves when the store is no longer in use. */
  async stop(): Promise<void> {
    this.#stopping = true;
    await this.#work;
  }

  /**
   * Whether the partition's committed horizon has reached the partition's earliest drop time.
   * Returns false while the Merkle trees, which hold the drop times, are not ready, while the key
   * index is loading, and once stopping.
   */
  #mayHaveHiddenRecords(partition: number): boolean {
    const { table, known } = this.options;
    const { committed } = table.of(partition);
    const hasHorizon = committed.length > 0;
    if (!hasHorizon || !known.trees.ready || known.indexLoader.isLoading || this.#stopping)
      return false;
    return known.trees.dropTimes(partition).earliestMs <= readWallMs(committed, 0);
  }

  async #dropWaiting(): Promise<void> {
    // This loop also reaches partitions that are added while it runs.
    for (const partition of this.#waitingPartitions) {
      this.#waitingPartitions.delete(partition);
      if (!this.#mayHaveHiddenRecords(partition)) continue;
      try {
        await this.#dropFrom(partition);
        this.#unreadable.delete(partition);
      } catch (error) {
        const isReadError = error instanceof StoreError;
        // A failed write would fail for all partitions, so give them all up. After a failed read,
        // other partitions may still work.
        if (!isReadError) this.#waitingPartitions.clear();
        if (this.#stopping) break;
        // Log a read error only once per partition.
        if (this.#unreadable.has(partition)) continue;
        if (isReadError) this.#unreadable.add(partition);
        const message =
          'deleted records could not be removed from the disk yet; the removal will be retried';
        this.options.log.warn({ event: 'task.failed', err: error, partition }, message);
      }
    }
    this.#work = undefined;
  }

  async #dropFrom(partition: number): Promise<void> {
    const { table, known } = this.options;
    const horizon = table.of(partition).committed;
    const dropTimes = known.trees.dropTimes(partition);
    const keysPerSegment = Math.max(known.trees.counts(partition).records, 0) / SEGMENTS;
    const due = dropTimes.findDueSegments(readWallMs(horizon, 0));
    while (due.length > 0) {
      if (!this.#mayHaveHiddenRecords(partition)) return;
      // Take enough segments for about STEP_KEYS keys. Adding 1 avoids a division by zero.
      const segments = due.splice(0, Math.ceil(STEP_KEYS / (keysPerSegment + 1)));
      // `recompute` resets the drop times of these segments. `#processSegments` then sets them
      // again from the records that remain.
      await dropTimes.recompute(segments, () =>
        this.#processSegments({ partition, horizon, dropTimes, keysPerSegment }, segments),
      );
    }
    // The partition's earliest drop time is the minimum over its segments, which may have risen.
    dropTimes.raiseToEarliestSegment();
  }

  /** Removes the hidden records of these segments, and tracks the drop times of the others. */
  async #processSegments(pass: Pass, segments: readonly number[]): Promise<void> {
    const { store, known } = this.options;
    const { changeSeq } = known;
    const hidden: HeaderByEntry = new Map();
    let hiddenBytes = 0;
    const classify = (entryKey: Uint8Array, record: Uint8Array): void => {
      if (!isHidden(record, pass.horizon))
        return pass.dropTimes.track(segmentOfEntry(entryKey), record);
      // Copy the header, because a view would keep the whole record in memory.
      hidden.set(entryKey, Uint8Array.from(headerOf(record)));
      hiddenBytes += record.length;
    };
    const toRead: Uint8Array[] = [];
    for await (const entries of readScattered(
      store,
      pass.partition,
      segments,
      pass.keysPerSegment,
    )) {
      for (const entryKey of entries) {
        const header = known.index.get(userKeyOfEntry(entryKey));
        // The cached header saves a read, unless the record expires: the expiry time is not in the
        // header.
        if (header === undefined || hasExpiry(header)) toRead.push(entryKey);
        else classify(entryKey, header);
      }
    }
    for await (const [entryKey, record] of this.#read(toRead)) {
      classify(entryKey, record);
      if (hiddenBytes < MAX_REMOVAL_BYTES) continue;
      while (hidden.size > 0) await this.#removeSome(hidden, changeSeq);
      hiddenBytes = 0;
    }
    while (hidden.size > 0) await this.#removeSome(hidden, changeSeq);
  }

  /**
   * Takes a batch of entries out of `hidden`, and deletes their records. A record may have been
   * overwritten since it was collected, so it is deleted only if its header is still the same.
   * `changeSeq` is the replica's change counter from before the records were collected.
   */
  #removeSome(hidden: HeaderByEntry, changeSeq: number): Promise<void> {
    const { commit, known } = this.options;
    // No other write runs during this task. The function that it returns runs after the sync.
    return commit.runExclusive(async (batch) => {
      const onSynced: (() => void)[] = [];
      const removeIfSame = (entryKey: Uint8Array, current: Uint8Array): void => {
        const [key, header] = [userKeyOfEntry(entryKey), hidden.get(entryKey) as Uint8Array];
        if (!haveSameHeader(current, header)) return;
        // Throws if the record is of a kind that must never be garbage-collected.
        assertMayDrop(header);
        onSynced.push(commit.remove(batch, key, hashKey(key, known.keyGroups), header));
      };
      const taken: Uint8Array[] = [];
      const toRead: Uint8Array[] = [];
      for (const [entryKey, header] of hidden) {
        const key = userKeyOfEntry(entryKey);
        // Get the current header from memory if possible. Otherwise the record is read again.
        const current = known.isUnchanged(hashKey(key, known.keyGroups), changeSeq)
          ? header
          : known.index.get(key);
        if (current === undefined) toRead.push(entryKey);
        else removeIfSame(entryKey, current);
        taken.push(entryKey);
        if (toRead.length === MAX_REMOVAL_READS) break;
      }
      for await (const [entryKey, record] of this.#read(toRead)) removeIfSame(entryKey, record);
      for (const entryKey of taken) hidden.delete(entryKey);
      return () => {
        for (const removed of onSynced) removed();
        this.dropped += onSynced.length;
      };
    });
  }

  /**
   * Yields the intact records of these index entries. Rejects if a read fails, or the replica
   * stops.
   */
  async *#read(entries: readonly Uint8Array[]): AsyncGenerator<[Uint8Array, Uint8Array]> {
    const { store, known } = this.options;
    for await (const { entryKey, key, keyHash, record } of readIndexedRecords(
      store,
      entries,
      known.keyGroups,
    )) {
      if (this.#stopping) throw new KvError(STOPPING.code, STOPPING.message);
      if (record instanceof StoreError) throw record;
      if (record === undefined) continue;
      if (isIntact(keyHash, record)) yield [entryKey, record];
      else known.markCorrupt(key, keyHash);
    }
  }
}
