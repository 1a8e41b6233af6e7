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
const WORTHWHILE_PART = 0.05;
/**
 * Fewer released bytes justify neither a compaction nor saving the count, unless the disk is full.
 */
const WORTHWHILE_BYTES = 1024 * 1024;
/**
 * The pause after a compaction step, as a multiple of that step's duration. Requests need the disk
 * too.
 */
const REST = 3;
const MAX_REST_MS = 10_000;
/** The check interval on a full disk, where clients are waiting for the space. */
const FULL_EVERY_MS = 2_000;
/** Space that the log and new tables take, and that compaction can't free. */
const USUAL_BYTES = 64 * 1024 * 1024;

type Needed = 'status' | 'compact' | 'space' | 'releasedBytes' | 'loadMeta' | 'saveMeta';

/**
 * The number of records that were removed since startup, and the released bytes that are waiting to
 * be freed.
 */
interface Gone {
  readonly records: number;
  readonly bytes: number;
}

export interface ReclaimOptions extends Omit<SystemPorts, 'random'> {
  readonly replica: Pick<LocalReplica, Needed> & {
    readonly horizons: { readonly hidden: Pick<HiddenRecords, 'dropped'> };
  };
  /** Time between two checks. */
  readonly everyMs: number;
}

/**
 * Compacts the store after many keys or bytes were deleted. LevelDB compacts by itself only where
 * new writes arrive, so without writes the disk would stay full. The task waits until the deletes
 * have stopped, so that one compaction is enough. On a full disk, it frees what it can right away.
 */
export class Reclaim extends Loop<ReclaimOptions> {
  protected readonly name = 'freeing the disk space of deleted keys';
  #lastCheck: Gone = { records: 0, bytes: 0 };
  /** The counts when the last compaction began. `bytes` is reset to 0 once it has finished. */
  #lastTry: Gone | undefined;
  /** The count of released bytes that is saved on disk. Undefined until it has been loaded. */
  #noted: number | undefined;
  #wasFull = false;
  #checkedAtMs = -Infinity;

  protected pauseMs(): number {
    const { replica, everyMs } = this.options;
    return replica.space ? Math.min(everyMs, FULL_EVERY_MS) : everyMs;
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { replica, clock, everyMs } = this.options;
    const isEarly = clock.monotonicMs() < this.#checkedAtMs + everyMs;
    if (isEarly && replica.space?.isFull === false && !this.#wasFull) return;
    this.#checkedAtMs = clock.monotonicMs();
    if (this.#noted === undefined) {
      this.#noted = Number(Buffer.from((await replica.loadMeta(RELEASED_KEY)) ?? []).toString());
      replica.releasedBytes += this.#noted;
    }
    const gone = { records: replica.horizons.hidden.dropped, bytes: replica.releasedBytes };
    if (Math.abs(gone.bytes - this.#noted) >= WORTHWHILE_BYTES) await this.#note();
    const isDue = replica.space?.isFull ? this.#isNeeded(gone) : await this.#isWorthwhile(gone);
    this.#wasFull = replica.space?.isFull === true;
    this.#lastCheck = gone;
    if (isDue) await this.#compact(gone, signal);
  }

  /**
   * Decides whether to compact a full disk. It may be full of overwritten values, which are not
   * counted, so one compaction runs as soon as it fills up. But if another program has used up the
   * reserved space, a compaction fits only where keys were deleted, so it waits until the deletes
   * have stopped.
   */
  #isNeeded(gone: Gone): boolean {
    const areMoreGone = gone.bytes > (this.#lastTry?.bytes ?? 0);
    // This zero-byte admission succeeds if some of the reserved space is left.
    if (this.options.replica.space?.admit(0, 'repair')) return areMoreGone || !this.#wasFull;
    return areMoreGone && gone.bytes === this.#lastCheck.bytes;
  }

  async #isWorthwhile(gone: Gone): Promise<boolean> {
    const { records, storeBytes = 0, liveBytes = Infinity } = await this.options.replica.status();
    const areBytesOver = gone.bytes - this.#lastCheck.bytes < WORTHWHILE_BYTES;
    if (areBytesOver && gone.bytes >= Math.max(WORTHWHILE_BYTES, WORTHWHILE_PART * storeBytes))
      return true;
    if (gone.records !== this.#lastCheck.records) return false;
    const removed = gone.records - (this.#lastTry?.records ?? 0);
    if (removed > 0 && removed >= WORTHWHILE_PART * records) return true;
    // Earlier releases did not save the count, so the store's size also decides until the first
    // compaction after startup.
    return this.#lastTry === undefined && storeBytes > 2 * liveBytes + USUAL_BYTES;
  }

  async #compact(gone: Gone, signal: AbortSignal): Promise<void> {
    const { replica, clock, timers, log } = this.options;
    this.#lastTry = gone;
    const { storeBytes: before } = await replica.status();
    if (gone.bytes >= WORTHWHILE_BYTES) {
      // Values that were recently written and deleted are flushed into one table together with
      // their deletes. LevelDB compacts a table only with another one, and saving the count creates
      // that second table.
      await replica.compact();
      await this.#note();
    }
    for (let from: Uint8Array | undefined; ;) {
      signal.throwIfAborted();
      const beganMs = clock.monotonicMs();
      const next = await replica.compact(from);
      if (next === undefined) break;
      // The step made no progress. Only a write reveals that a compaction has failed, so make one.
      if (from !== undefined && compareKeys(next, from) === 0) await this.#note();
      from = next;
      const restMs = replica.space?.isFull ? 0 : REST * (clock.monotonicMs() - beganMs);
      await sleep(timers, Math.min(restMs, MAX_REST_MS), signal);
    }
    replica.releasedBytes = Math.max(replica.releasedBytes - gone.bytes, 0);
    this.#lastTry = { ...gone, bytes: 0 };
    const { storeBytes: after } = await replica.status();
    log.info(
      { event: 'disk.freed', before, after },
      'the disk space of deleted keys has been freed',
    );
  }

  async #note(): Promise<void> {
    const { replica } = this.options;
    const bytes = replica.releasedBytes;
    await replica.saveMeta(RELEASED_KEY, Buffer.from(String(bytes)));
    this.#noted = bytes;
  }
}
