// Verifies and repairs a replica's records on disk. A sweep finds them through the *segment index*,
// the LevelDB entries that list each segment's keys. Periodic scrubs use sweeps to detect
// corruption, and membership changes use them to delete a partition.
//
// All changes go through `commit.runExclusive(task)`. It pauses other writes, runs the task, syncs
// the batch that the task has filled, and then calls the function that the task returned.

import { toHex } from '../../core/bytes.js';
import { HashTree, SEGMENTS, segmentOf } from '../../core/hash-tree.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { compareKeys } from '../../core/scans/key-range.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { isIntact } from '../../core/records/record.js';
import { StoreError, readCursorPages, type Store, type StoreBatch } from '../../io/ports/store.js';
import { sleep } from '../../io/ports/timers.js';
import type { GroupCommit } from '../commit/group-commit.js';
import type { KnownRecords } from '../commit/known-records.js';
import {
  ALL_RECORDS,
  PRESENT,
  recordKey,
  segmentEntryKey,
  segmentOfEntry,
  userKeyOf,
} from '../store/layout.js';
import { lookUp } from '../store/lookup.js';
import { findSurvivor, isPlaceholder } from '../store/lost-record.js';
import { PartitionSweep, type SweepResult } from './partition-sweep.js';
import {
  readIndexedRecords,
  readPage,
  readSegments,
  type IndexedRecord,
} from '../store/segment-index.js';
import type { StagedKey } from '../stages/stage.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/** A step reads whole segments, and stops after the one in which it reaches either limit. */
const STEP_RECORDS = 256;
const STEP_BYTES = 1024 * 1024;
const KEYS_PER_READ = 1_000;
/** This is lower than KEYS_PER_READ, because whole records are read. */
const RECORDS_PER_READ = 32;
/** The maximum pause, even after a slow step, because other sweeps may be waiting. */
const MAX_PAUSE_MS = 500;

/** The records of a step, which were read while writes continued. */
interface StepRecords {
  /** The first segment after the step. */
  readonly until: number;
  /** By the hex form of the entry in the segment index. */
  readonly records: ReadonlyMap<string, IndexedRecord>;
  /** The replica's count of record changes before the reads, to detect later changes. */
  readonly changeSeq: number;
}

export interface SweepOptions {
  /** Which records to remove. Default: none. */
  readonly drop?: (record: Uint8Array) => boolean;
  /**
   * Whether to throttle the sweep, by pausing after each step for as long as it took, up to a
   * limit.
   */
  readonly isThrottled: boolean;
  /** Aborts the sweep after the current step. It then rejects with the signal's reason. */
  readonly signal: AbortSignal;
}

/**
 * A sweep compares the Merkle tree with the disk, recounts the records, and removes those that
 * `drop` selects.
 *
 * It proceeds in small steps. Each reads its records while writes continue, and then compares them
 * between two group commits. Sweeps run one at a time, and record repairs run between their steps.
 */
export class Sweeper {
  /** Resolves when the last queued sweep or rebuild has ended. */
  #lastQueuedWork: Promise<unknown> = Promise.resolve();
  /** How many sweeps have been completed. */
  swept = 0;
  /**
   * How many segments had a digest that differed from the disk, without a corrupt record to explain
   * it.
   */
  differed = 0;
  /** The result of the last sweep of each partition. */
  readonly #lastResults: (SweepResult | undefined)[] = [];

  constructor(
    private readonly store: Store,
    private readonly commit: GroupCommit,
    /** What is known in memory about the stored records: Merkle trees, key index and stages. */
    private readonly knownRecords: KnownRecords,
    private readonly ports: Pick<SystemPorts, 'clock' | 'timers'>,
  ) {}

  /**
   * The estimated total size of all records that are not tombstones. The average size comes from
   * the partitions that have been swept. A few are enough, because keys are spread over partitions
   * by hash. Undefined if none has been swept, or the Merkle trees are not ready: they are still
   * being computed from the records.
   */
  get liveBytes(): number | undefined {
    const { trees } = this.knownRecords;
    const swept = this.#lastResults.filter((result) => result !== undefined);
    if (!trees.ready || swept.length === 0) return undefined;
    const { records, tombstones } = trees.totals();
    const keys = swept.reduce((sum, result) => sum + result.keys, 0);
    const bytes = swept.reduce((sum, result) => sum + result.keyBytes, 0);
    if (keys === 0) return records === tombstones ? 0 : undefined;
    return Math.round((bytes / keys) * (records - tombstones));
  }

  /** Whether the last load of the in-memory key index hit unreadable data, and must be repeated. */
  get needsIndexReload(): boolean {
    return this.knownRecords.indexLoader.loadFailed;
  }

  /**
   * Sweeps one partition. Returns undefined if the trees are not ready, or were cleared in the
   * meantime. A segment with a damaged record gets the digest of its other records. Rejects with a
   * StoreError or a KvError, or when it is aborted.
   */
  sweep(partition: number, options: SweepOptions): Promise<SweepResult | undefined> {
    return this.#runSerially(() => this.#sweep(partition, options));
  }

  /**
   * Replaces the damaged record of `key` with `record`, or deletes it if that is undefined, and
   * recomputes its segment's digest. If the record on disk turns out to be intact, it is kept.
   * Rejects with a StoreError or a KvError.
   *
   * If `record` was taken from a stage, `source` is the key's write in that stage. Does nothing and
   * returns undefined if the trees are not ready, or if there is a `record` and the key's staged
   * write is now other than `source`.
   */
  async repair(
    key: Uint8Array,
    keyHash: KeyHash,
    record: Uint8Array | undefined,
    source?: StagedKey,
  ): Promise<'replaced' | 'intact' | undefined> {
    const { trees } = this.knownRecords;
    const partition = partitionOf(keyHash);
    const segment = segmentOf(keyHash);
    let result: 'replaced' | 'intact' | undefined;
    await this.commit.runExclusive(async (batch) => {
      if (!trees.ready) return undefined;
      // The key's stage may have changed since the caller chose `record`. A new stage would hide
      // `record` from reads. If `source` has been released, a later record may have been stored
      // since. A deletion is safe in both cases, because it is never newer than the stage.
      const staged = this.knownRecords.stages.findSynced({ key, keyHash });
      if (record !== undefined && staged !== source) return undefined;
      const [stored] = await lookUp(this.store, [recordKey(key)]);
      if (stored instanceof StoreError) throw stored;
      // `isHidden` means that the damage masks the record, and the disk shows an older one or none.
      const isCorrupt =
        (stored !== undefined && !isIntact(keyHash, stored)) ||
        this.knownRecords.corrupt.isHidden(key);
      const repairedRecord = isCorrupt ? record : stored;
      if (isCorrupt) this.#overwrite(batch, key, keyHash, record);
      // Recompute the segment's digest from the repaired record and all other intact ones. Digests
      // are combined by XOR, so `toggle` adds a record.
      const diskTree = new HashTree();
      if (repairedRecord !== undefined) diskTree.toggle(segment, repairedRecord);
      const entries = await readSegments(this.store, partition, segment, segment + 1);
      for await (const other of readIndexedRecords(
        this.store,
        entries,
        this.knownRecords.keyGroups,
      )) {
        if (other.record instanceof StoreError) throw other.record;
        if (other.record === undefined || compareKeys(other.key, key) === 0) continue;
        if (isIntact(other.keyHash, other.record)) diskTree.toggle(segment, other.record);
      }
      return () => {
        result = isCorrupt ? 'replaced' : 'intact';
        trees.setSegment(partition, segment, diskTree);
        this.knownRecords.onRepaired(key, keyHash, repairedRecord);
      };
    });
    return result;
  }

  /**
   * Reads the key's *survivor*, if any. When a corrupt block loses a key's record, a placeholder
   * takes its place (lost-record.ts). The placeholder may contain an intact but possibly stale
   * record, the survivor. Rejects with a StoreError.
   */
  async readSurvivor(key: Uint8Array, keyHash: KeyHash): Promise<Uint8Array | undefined> {
    const stored = await this.store.get(recordKey(key));
    return stored && isPlaceholder(stored) ? findSurvivor(keyHash, [stored]) : undefined;
  }

  /**
   * Starts another background scan of all records. It fills the in-memory key index, which has each
   * key's version, and any unfinished Merkle trees.
   */
  reloadIndex(): Promise<void> {
    return this.commit.runExclusive(async () => this.knownRecords.reloadIndex());
  }

  /**
   * Repairs the trees and the segment index when they disagree with the disk. Adds the missing
   * index entries, and starts recomputing the trees from all records. Resolves when that has begun.
   * Rejects with a StoreError or a KvError, or when it is aborted.
   */
  rebuild(signal: AbortSignal): Promise<void> {
    return this.#runSerially(() => this.#rebuild(signal));
  }

  async #sweep(partition: number, options: SweepOptions): Promise<SweepResult | undefined> {
    if (!this.knownRecords.trees.ready) return undefined;
    // `PartitionSweep` collects the digests and counts of the records that the steps read.
    const sweep = new PartitionSweep(
      partition,
      this.knownRecords.trees,
      options.drop ?? (() => false),
    );
    const { signal } = options;
    while (sweep.nextSegment < SEGMENTS) {
      signal.throwIfAborted();
      const startedAtMs = this.ports.clock.monotonicMs();
      const step = await this.#readStep(sweep);
      // A sweep becomes invalid if the trees are cleared while it runs.
      await this.commit.runExclusive(async (batch) =>
        sweep.isValid ? this.#checkStep(sweep, step, batch) : undefined,
      );
      if (!sweep.isValid) return undefined;
      if (options.isThrottled && sweep.nextSegment < SEGMENTS) {
        const pauseMs = Math.min(this.ports.clock.monotonicMs() - startedAtMs, MAX_PAUSE_MS);
        await sleep(this.ports.timers, pauseMs, signal);
      }
    }
    const result = sweep.end();
    this.swept += 1;
    this.differed += result.differing;
    this.#lastResults[partition] = result;
    return result;
  }

  async #readStep({ partition, nextSegment }: PartitionSweep): Promise<StepRecords> {
    const { changeSeq } = this.knownRecords;
    const page = await readPage(this.store, partition, nextSegment, SEGMENTS, STEP_RECORDS);
    const records = new Map<string, IndexedRecord>();
    let [bytes, previousSegment] = [0, nextSegment];
    for await (const found of readIndexedRecords(
      this.store,
      page.entries,
      this.knownRecords.keyGroups,
    )) {
      const segment = segmentOfEntry(found.entryKey);
      if (segment !== previousSegment && bytes >= STEP_BYTES)
        return { until: segment, records, changeSeq };
      if (found.record instanceof StoreError) throw found.record;
      records.set(toHex(found.entryKey), found);
      bytes += found.record?.length ?? 0;
      previousSegment = segment;
    }
    return { until: page.until, records, changeSeq };
  }

  /**
   * Yields the step's current records, and rereads only those that may have changed. Call this
   * while writes are paused.
   */
  async *#refresh(
    { partition, nextSegment }: PartitionSweep,
    { until, records, changeSeq }: StepRecords,
  ): AsyncGenerator<IndexedRecord> {
    const changed: Uint8Array[] = [];
    for (const entryKey of await readSegments(this.store, partition, nextSegment, until)) {
      const found = records.get(toHex(entryKey));
      if (found && this.knownRecords.isUnchanged(found.keyHash, changeSeq)) yield found;
      else changed.push(entryKey);
    }
    yield* readIndexedRecords(this.store, changed, this.knownRecords.keyGroups);
  }

  /**
   * Checks the segments of a step, and adds any removals to `batch`. Returns the function that
   * updates the in-memory state once the batch is synced.
   */
  async #checkStep(
    sweep: PartitionSweep,
    step: StepRecords,
    batch: StoreBatch,
  ): Promise<() => void> {
    const removalCallbacks: (() => void)[] = [];
    for await (const { entryKey, key, keyHash, record } of this.#refresh(sweep, step)) {
      if (record instanceof StoreError) throw record;
      const segment = segmentOfEntry(entryKey);
      // `verifyRead` checks the record against its checksum and the in-memory key index.
      if (!this.knownRecords.verifyRead(key, keyHash, record, this.knownRecords.changeSeq)) {
        sweep.addCorrupt(segment);
      } else if (record === undefined) {
        // The record is gone, so delete its leftover index entry.
        batch.del(entryKey);
        // The trees may still include the missing record. Its segment then counts as differing,
        // which a rebuild of the trees fixes.
        this.knownRecords.invalidate(key, keyHash);
      } else if (sweep.add(segment, key, record)) {
        // `sweep.add` counts the record, and returns true if the `drop` option selects it.
        removalCallbacks.push(this.commit.remove(batch, key, keyHash, record));
      } else {
        // The record stays. Make sure that scans find its key: corruption may have hidden the key
        // when the cache of sorted keys was loaded.
        this.knownRecords.sortedKeys.add(key);
      }
    }
    return () => {
      // Compare the Merkle tree with the disk first, while both still include the dropped records.
      sweep.reconcileTree(step.until);
      for (const onRemoved of removalCallbacks) onRemoved();
      sweep.advance(step.until);
    };
  }

  #overwrite(batch: StoreBatch, key: Uint8Array, keyHash: KeyHash, record?: Uint8Array): void {
    const entryKey = segmentEntryKey(keyHash, key);
    if (record === undefined) {
      batch.del(recordKey(key)).del(entryKey);
    } else {
      // Caches must not serve the old record while the batch is being written.
      this.knownRecords.invalidate(key, keyHash);
      batch.put(recordKey(key), record).put(entryKey, PRESENT);
    }
  }

  async #rebuild(signal: AbortSignal): Promise<void> {
    signal.throwIfAborted();
    const cursor = this.store.cursor({ ...ALL_RECORDS, values: false });
    for await (const records of readCursorPages(cursor, KEYS_PER_READ)) {
      await this.#addMissingIndexEntries(records.map(([storeKey]) => userKeyOf(storeKey)));
      signal.throwIfAborted();
    }
    await this.commit.runExclusive(async () => this.knownRecords.rebuild());
  }

  /** Adds the index entries that are missing for these keys, if their records still exist. */
  async #addMissingIndexEntries(keys: readonly Uint8Array[]): Promise<void> {
    const entries = await this.store.getMany(
      keys.map((key) => segmentEntryKey(hashKey(key, this.knownRecords.keyGroups), key)),
    );
    const missing = keys.filter((_, i) => entries[i] === undefined);
    for (let start = 0; start < missing.length; start += RECORDS_PER_READ) {
      const chunk = missing.slice(start, start + RECORDS_PER_READ);
      await this.commit.runExclusive(async (batch) => {
        const records = await this.store.getMany(chunk.map(recordKey));
        for (const [i, key] of chunk.entries()) {
          if (records[i] !== undefined)
            batch.put(segmentEntryKey(hashKey(key, this.knownRecords.keyGroups), key), PRESENT);
        }
        return undefined;
      });
    }
  }

  /** Runs `work` after all earlier sweeps and rebuilds have finished. */
  #runSerially<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#lastQueuedWork.then(work);
    this.#lastQueuedWork = done.catch(() => {});
    return done;
  }
}
