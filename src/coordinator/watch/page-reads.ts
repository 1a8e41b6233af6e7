// Builds the pages of changes that watches receive, within limits on size and time. The local
// replica keeps a *change buffer*: a list of recently changed keys. A *position* is an index into
// it.
//
// 1. feeder.ts calls `fill` or `fillForGroup` with the position that the watch has reached.
// 2. `findChangedKeys` lists the watched keys that have changed since that position.
// 3. `#read` reads their newest records in batches, until the page is full or time runs out.

import { NO_BYTES } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import type { ReplicaGroup } from '../../core/cluster/replica-groups.js';
import { KvError } from '../../core/errors.js';
import { KeyRecord } from '../../core/records/key-record.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import { extendedHeaderOf } from '../../core/records/record.js';
import type { Epoch } from '../../core/watch/epoch.js';
import type { Clock } from '../../io/ports/clock.js';
import type { GroupPage, EntriesCall } from '../../io/messages/link.js';
import {
  findChangedKeys,
  type ChangedKey,
  type ChangedKeys,
  type WatchedRange,
} from './changed-keys.js';
import { SharedReads, type FilledPage, type KeyReads } from './key-reads.js';

/**
 * Twice the size of a scan page, so that changes still fit after a page of the initial scan. A
 * larger record is sent alone.
 */
const MAX_WATCH_PAGE_BYTES = 2 * 1024 * 1024;
/** How many keys the first batch of a page reads concurrently, before record sizes are known. */
const FIRST_BATCH_KEYS = 32;
/** The maximum size of the later batches. */
const MAX_BATCH_KEYS = 512;
/** A call stops waiting this long before its deadline, to leave time for building its page. */
export const PAGE_RESERVE_MS = 1_000;

/** One watch poll, and the page that is being built for it in `entries`. */
export interface WatchCall extends WatchedRange {
  readonly request: EntriesCall;
  readonly deadlineMs: number;
  readonly signal: CallSignal | undefined;
  /** The watched partitions, grouped by the other replicas that store them. */
  readonly replicaGroups: readonly ReplicaGroup[];
  /** The change buffer's current epoch. Positions are valid only within it. */
  readonly epoch: Epoch;
  readonly entries: KeyRecord[];
}

/** Fills pages with the records of changed keys. */
export class PageReads {
  constructor(
    private readonly reads: KeyReads,
    private readonly clock: Clock,
    private readonly sizes: RecordSizes,
  ) {}

  /**
   * Fills the page of a single watch.
   *
   * Calls that were woken together pass the same `shared` cache, and share one page if their
   * parameters are equal. A page that already holds entries from the scan of existing keys must not
   * be shared. It never is: a scanning call does not wait to be woken, so it gets a cache of its
   * own.
   */
  fill(call: WatchCall, from: number, shared = new SharedReads()): Promise<FilledPage> {
    const { epoch, entries, gte, lt } = call;
    const { level, keysOnly, limit } = call.request;
    const partitions = Buffer.from(call.partitions).toString('latin1');
    const cacheKey = `${from} ${level} ${keysOnly} ${limit} ${gte.length} ${partitions}${gte}${lt}`;
    let page = shared.pages.get(cacheKey);
    if (page === undefined) {
      const reading = this.#read(call, findChangedKeys(epoch, from, call, limit), shared);
      page = reading.then((reached) => ({ entries, reached }));
      shared.pages.set(cacheKey, page);
    }
    return page;
  }

  /**
   * Fills the page of a watch group (several watches that share a poll). A key that cannot be read
   * ends the page, and causes no error even if the page is then empty.
   *
   * The result also has the position of each entry's last change (`positions`), and the first key
   * that was left out, if any (`stoppedAt`).
   */
  async fillForGroup(
    call: WatchCall,
    from: number,
    shared: SharedReads,
  ): Promise<FilledPage & Omit<GroupPage, 'refused'>> {
    const {
      epoch,
      entries,
      request: { limit },
    } = call;
    // Find one key more than fits, to report the key at which the page stopped. Each key comes with
    // the positions of its `first` and `last` change.
    const { keys, end } = findChangedKeys(epoch, from, call, limit + 1);
    const fitting = { keys: keys.slice(0, limit), end: keys[limit]?.first ?? end };
    const reached = await this.#read(call, fitting, shared);
    return {
      entries,
      reached,
      positions: keys.slice(0, entries.length).map(({ last }) => last),
      stoppedAt: keys[entries.length]?.key ?? NO_BYTES,
    };
  }

  /**
   * Adds the newest records of the keys to `call.entries`, and returns the position from which the
   * next page must start. That is `end` if all keys were added.
   *
   * The page stops early at a key that does not fit, cannot be read, or comes too close to the
   * deadline. The result is then the position of that key's first change.
   */
  async #read(call: WatchCall, { keys, end }: ChangedKeys, shared: SharedReads): Promise<number> {
    const { request, entries } = call;
    let bytes = entries.reduce((sum, { key, record }) => sum + key.length + record.length, 0);
    let largestRecordBytes = 0;
    let responses: (KeyRecord | KvError)[] = [];
    let batchStart = 0;
    for (const [i, { first }] of keys.entries()) {
      // The current batch is used up, so read the next one, sized by the largest record so far.
      if (i === batchStart + responses.length) {
        const isLate = this.clock.monotonicMs() > call.deadlineMs - PAGE_RESERVE_MS;
        if (i > 0 && (isLate || call.signal?.aborted === true)) return first;
        const count =
          i === 0
            ? FIRST_BATCH_KEYS
            : Math.min(Math.ceil(MAX_WATCH_PAGE_BYTES / largestRecordBytes), MAX_BATCH_KEYS);
        batchStart = i;
        const batchKeys = this.#takeFittingKeys(keys.slice(i, i + count));
        responses = await Promise.all(
          batchKeys.map((key) => this.reads.readNewest(request, key, shared)),
        );
      }
      const response = responses[i - batchStart] as KeyRecord | KvError;
      if (response instanceof KvError) {
        // A single watch that would get an empty page gets the error instead.
        if (entries.length === 0 && call.group === undefined) throw response;
        return first;
      }
      const entry = request.keysOnly
        ? new KeyRecord(response.key, extendedHeaderOf(response.record))
        : response;
      largestRecordBytes = Math.max(largestRecordBytes, response.record.length);
      // With `keysOnly`, the entry is a view that keeps the full record in memory, so count the
      // full size.
      bytes += response.key.length + response.record.length;
      if (bytes > MAX_WATCH_PAGE_BYTES && entries.length > 0) return first;
      entries.push(entry);
    }
    return end;
  }

  /** Returns the leading keys that fill one page, judging by the record sizes that are known. */
  #takeFittingKeys(keys: readonly ChangedKey[]): readonly ChangedKey[] {
    let bytes = 0;
    const last = keys.findIndex(({ key }) => {
      bytes += this.sizes.sizeOf(key);
      return bytes >= MAX_WATCH_PAGE_BYTES;
    });
    return last < 0 ? keys : keys.slice(0, last + 1);
  }
}
