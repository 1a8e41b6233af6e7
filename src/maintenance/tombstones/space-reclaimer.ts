// A background task that compacts the store to free the disk space of deleted data. The replica
// counts its "released" bytes, which have been deleted but not yet compacted away. This task also
// saves that count on disk, so that it survives a restart.

import { compareKeys } from '../../core/scans/key-range.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { sleep } from '../../io/ports/timers.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import { RELEASED_KEY } from '../../replica/store/meta.js';
import type { HiddenRecords } from '../../replica/tombstones/hidden-records.js';
import { Loop } from '../loop.js';

/**
 * A compaction rewrites the whole store, so it is worthwhile only once this fraction of the records
 * or bytes has been deleted.
 */
const MIN_DELETED_FRACTION = 0.05;
/**
 * Fewer released bytes justify neither a compaction nor saving the count, unless the disk is full.
 */
const MIN_RELEASED_BYTES = 1024 * 1024;
/**
 * The pause after a compaction step, as a multiple of that step's duration. Requests need the disk
 * too.
 */
const PAUSE_RATIO = 3;
const MAX_PAUSE_MS = 10_000;
/** The check interval on a full disk, where clients are waiting for the space. */
const FULL_DISK_INTERVAL_MS = 2_000;
/** Space that the log and new tables take, and that compaction can't free. */
const BASELINE_OVERHEAD_BYTES = 64 * 1024 * 1024;

type UsedReplicaMembers =
  'status' | 'compact' | 'space' | 'releasedBytes' | 'loadMeta' | 'saveMeta';

/**
 * The number of records that were removed since startup, and the released bytes that are waiting to
 * be freed.
 */
interface DeletedCounts {
  readonly records: number;
  readonly bytes: number;
}

export interface SpaceReclaimerOptions extends Omit<SystemPorts, 'random'> {
  readonly replica: Pick<LocalReplica, UsedReplicaMembers> & {
    /** `hidden.dropped` counts the records that tombstone GC has removed since startup. */
    readonly horizons: { readonly hidden: Pick<HiddenRecords, 'dropped'> };
  };
  /** Time between two checks. */
  readonly everyMs: number;
}

/**
 * Compacts the store after many keys or bytes were deleted. LevelDB compacts by itself only where
 * new writes arrive, so without writes the disk would stay full. `Loop` calls `work` repeatedly:
 *
 * 1. `work` takes the current counts of deleted records and released bytes.
 * 2. `#shouldCompact` waits until the deletes have stopped, so that one compaction is enough. On a
 *    full disk, `#shouldCompactFullDisk` decides instead, and frees what it can right away.
 * 3. `#compact` compacts the store in small steps, with pauses between them.
 */
export class SpaceReclaimer extends Loop<SpaceReclaimerOptions> {
  protected readonly name = 'freeing the disk space of deleted keys';
  /** The counts at the previous check. If they have not grown since, the deletes have stopped. */
  #lastCheck: DeletedCounts = { records: 0, bytes: 0 };
  /** The counts when the last compaction began. `bytes` is reset to 0 once it has finished. */
  #lastCompaction: DeletedCounts | undefined;
  /** The count of released bytes that is saved on disk. Undefined until it has been loaded. */
  #savedBytes: number | undefined;
  #wasFull = false;
  #checkedAtMs = -Infinity;

  protected pauseMs(): number {
    const { replica, everyMs } = this.options;
    // `replica.space` tracks the free disk space, and is undefined if space is unlimited.
    return replica.space ? Math.min(everyMs, FULL_DISK_INTERVAL_MS) : everyMs;
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { replica, clock, everyMs } = this.options;
    // The loop wakes more often than `everyMs` only to notice a full disk.
    const isEarly = clock.monotonicMs() < this.#checkedAtMs + everyMs;
    if (isEarly && replica.space?.isFull === false && !this.#wasFull) return;
    this.#checkedAtMs = clock.monotonicMs();
    // On the first run, add the count that the previous process saved. A missing entry parses as 0.
    if (this.#savedBytes === undefined) {
      this.#savedBytes = Number(
        Buffer.from((await replica.loadMeta(RELEASED_KEY)) ?? []).toString(),
      );
      replica.releasedBytes += this.#savedBytes;
    }
    const deleted = { records: replica.horizons.hidden.dropped, bytes: replica.releasedBytes };
    if (Math.abs(deleted.bytes - this.#savedBytes) >= MIN_RELEASED_BYTES)
      await this.#saveReleasedBytes();
    const isDue = replica.space?.isFull
      ? this.#shouldCompactFullDisk(deleted)
      : await this.#shouldCompact(deleted);
    this.#wasFull = replica.space?.isFull === true;
    this.#lastCheck = deleted;
    if (isDue) await this.#compact(deleted, signal);
  }

  /**
   * Decides whether to compact a full disk. The store keeps some space in reserve, and there are
   * two cases:
   *
   * - Some of the reserve is left. Compact after any new deletes, and also once when the disk has
   *   just filled up, since it may be full of overwritten values, which are not counted.
   * - Another program has used up the reserve. A compaction then fits only where keys were deleted,
   *   so wait until there were deletes and they have stopped.
   */
  #shouldCompactFullDisk(deleted: DeletedCounts): boolean {
    const hasNewDeletes = deleted.bytes > (this.#lastCompaction?.bytes ?? 0);
    // 'repair' writes may use the reserve, so one of 0 bytes is admitted if any reserve is left.
    const hasReserveLeft = this.options.replica.space?.admit(0, 'repair');
    const hasJustFilledUp = !this.#wasFull;
    if (hasReserveLeft) return hasNewDeletes || hasJustFilledUp;
    const haveDeletesStopped = deleted.bytes === this.#lastCheck.bytes;
    return hasNewDeletes && haveDeletesStopped;
  }

  /**
   * Decides whether to compact a disk that is not full: once enough bytes or enough records have
   * been deleted, and the deletes have stopped.
   */
  async #shouldCompact(deleted: DeletedCounts): Promise<boolean> {
    const { records, storeBytes = 0, liveBytes = Infinity } = await this.options.replica.status();
    const haveDeletesStopped = deleted.bytes - this.#lastCheck.bytes < MIN_RELEASED_BYTES;
    const minBytes = Math.max(MIN_RELEASED_BYTES, MIN_DELETED_FRACTION * storeBytes);
    if (haveDeletesStopped && deleted.bytes >= minBytes) return true;
    const isStillRemovingRecords = deleted.records !== this.#lastCheck.records;
    if (isStillRemovingRecords) return false;
    const removed = deleted.records - (this.#lastCompaction?.records ?? 0);
    if (removed > 0 && removed >= MIN_DELETED_FRACTION * records) return true;
    // Earlier releases did not save the count of released bytes. Until the first compaction after
    // startup, therefore, also compact a store that is much larger than its live data.
    return (
      this.#lastCompaction === undefined && storeBytes > 2 * liveBytes + BASELINE_OVERHEAD_BYTES
    );
  }

  async #compact(deleted: DeletedCounts, signal: AbortSignal): Promise<void> {
    const { replica, clock, timers, log } = this.options;
    this.#lastCompaction = deleted;
    const { storeBytes: before } = await replica.status();
    if (deleted.bytes >= MIN_RELEASED_BYTES) {
      // Recently written values and their deletes may still be in LevelDB's memory. A first call of
      // `compact` flushes both into one table. LevelDB drops the values only when it merges that
      // table with a second one. Saving the count is a write that creates the second table.
      await replica.compact();
      await this.#saveReleasedBytes();
    }
    // Compact the key range in small steps. `from` is undefined for the first step, and each step
    // returns where the next begins, or undefined at the end.
    for (let from: Uint8Array | undefined; ;) {
      signal.throwIfAborted();
      const startedAtMs = clock.monotonicMs();
      const next = await replica.compact(from);
      if (next === undefined) break;
      // A step without progress may have failed. LevelDB reports a failed compaction only on the
      // next write, so save the count to get that error.
      if (from !== undefined && compareKeys(next, from) === 0) await this.#saveReleasedBytes();
      from = next;
      const pauseMs = replica.space?.isFull ? 0 : PAUSE_RATIO * (clock.monotonicMs() - startedAtMs);
      await sleep(timers, Math.min(pauseMs, MAX_PAUSE_MS), signal);
    }
    replica.releasedBytes = Math.max(replica.releasedBytes - deleted.bytes, 0);
    this.#lastCompaction = { ...deleted, bytes: 0 };
    const { storeBytes: after } = await replica.status();
    log.info(
      { event: 'disk.freed', before, after },
      'the disk space of deleted keys has been freed',
    );
  }

  async #saveReleasedBytes(): Promise<void> {
    const { replica } = this.options;
    const bytes = replica.releasedBytes;
    await replica.saveMeta(RELEASED_KEY, Buffer.from(String(bytes)));
    this.#savedBytes = bytes;
  }
}
