// Parks the long polls of watches until a watched key changes, and then wakes them in rate-limited
// batches. A woken call builds a "page", its response with the changes.
//
// Changes come from the local replica's change buffer. An "epoch" is one uninterrupted recording of
// that buffer, and a "position" is an index into it. A watch group is a set of watches that share
// one poll.

import type { CallSignal } from '../../core/cancellation.js';
import { KvError } from '../../core/errors.js';
import type { Epoch } from '../../core/watch/epoch.js';
import { RangeTable } from '../../core/watch/range-table.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Timers } from '../../io/ports/timers.js';
import { findChangedKeys, isDeliverable, type WatchedRange } from './changed-keys.js';
import { SharedReads } from './key-reads.js';
import type { RegisteredRange, WatchGroup } from './watch-groups.js';

/**
 * The maximum rate at which a node starts pages. With more watchers, each gets fewer, larger pages.
 */
const MAX_PAGES_PER_MS = 10;
/**
 * A lower rate saves CPU. It is used as long as the pause after a batch of pages stays below
 * `MAX_SLOW_PAUSE_MS`.
 */
const SLOW_PAGES_PER_MS = 2;
const MAX_SLOW_PAUSE_MS = 100;

/** Tells a call that it may build its page now. */
export interface WatchWakeup {
  /** No entry before this position has a key that the call watches. */
  readonly from: number;
  /** The read cache of all calls that were woken together. */
  readonly shared: SharedReads;
}

interface WaitingCall extends WatchedRange {
  /** The position at which the call's page will start. */
  from: number;
  /** Ends the wait, and settles the call's promise. */
  readonly end: (result: WatchWakeup | KvError) => void;
}

/**
 * The calls that wait for a change in one epoch.
 *
 * 1. The feeder (feeder.ts) calls {@link wait}. If there is nothing to deliver yet, the call is
 *    "idle".
 * 2. {@link onNewEntries} schedules `#wake`.
 * 3. `#wake` runs `#scanNewEntries`, which examines each new entry once for all calls. A call
 *    becomes "due" if one of its keys has changed. It also becomes due when its `waitMs` is over.
 * 4. `#wake` resolves all due calls, and sets the pause before the next batch.
 */
export class WaitingCalls {
  readonly #calls = new Set<WaitingCall>();
  /** The idle calls of single watches, indexed by their key range. */
  readonly #idle = new RangeTable<WaitingCall>();
  /**
   * The idle calls of watch groups. They are found through `groupRanges`, where a group's ranges
   * stay from one poll to the next.
   */
  readonly #idlePolls = new Map<WatchGroup, WaitingCall>();
  /**
   * The calls that are ready to build their page. They are woken together, so that they can share
   * reads.
   */
  readonly #due = new Set<WaitingCall>();
  /** The position up to which entries have been matched against the idle calls. */
  #scannedTo = 0;
  #isScheduled = false;
  /** The earliest time of the next wakeup, which enforces the rate limit. */
  #notBeforeMs = 0;

  constructor(
    readonly epoch: Epoch,
    private readonly clock: Clock,
    private readonly timers: Timers,
    /** The key ranges of all watch groups on this node. */
    private readonly groupRanges: RangeTable<RegisteredRange>,
  ) {}

  /** Resolves when a watched key has changed since `from`, or after `waitMs`. */
  wait(
    watched: WatchedRange,
    from: number,
    waitMs: number,
    signal?: CallSignal,
  ): Promise<WatchWakeup> {
    return new Promise((resolve, reject) => {
      this.#scanNewEntries();
      const { gte, lt, partitions, group } = watched;
      const end = (result: WatchWakeup | KvError): void => {
        cancelTimer?.();
        signal?.removeEventListener('abort', onAbort);
        this.#calls.delete(call);
        if (!this.#due.delete(call)) this.#removeIdle(call);
        if (result instanceof KvError) reject(result);
        else resolve(result);
      };
      const onAbort = (): void => end(new KvError('CANCELLED', 'the caller ended the watch'));
      const call: WaitingCall = { gte, lt, partitions, group, from, end };
      // With a limit of 0 keys, `findChangedKeys` stops at the first entry of a watched key. If it
      // reaches `epoch.position`, the end of the buffer, there is nothing to deliver yet.
      const firstRelevantPosition = findChangedKeys(this.epoch, from, watched, /* limit */ 0).end;
      const isIdle = firstRelevantPosition === this.epoch.position && waitMs > 0;
      const cancelTimer = isIdle
        ? this.timers.after(waitMs, () => this.#makeDue(call, this.#scannedTo))
        : undefined;
      this.#calls.add(call);
      if (!isIdle) this.#makeDue(call, firstRelevantPosition);
      else if (group === undefined) this.#idle.add(call);
      else this.#idlePolls.set(group, call);
      if (signal?.aborted === true) onAbort();
      else signal?.addEventListener('abort', onAbort);
    });
  }

  /** Called when the epoch has new entries. */
  onNewEntries(): void {
    if (this.#calls.size > 0) this.#schedule();
  }

  /** Ends the wait of the group's poll, if it has one. */
  interrupt(group: WatchGroup): void {
    const call = this.#idlePolls.get(group);
    if (call !== undefined) this.#makeDue(call, this.#scannedTo);
  }

  failAll(error: KvError): void {
    for (const call of this.#calls) call.end(error);
  }

  #scanNewEntries(): void {
    const { epoch } = this;
    // If the buffer has evicted entries that were never examined, any call may have missed a
    // change. So wake them all.
    if (!epoch.hasEntriesFrom(this.#scannedTo))
      for (const call of this.#calls) this.#makeDue(call, this.#scannedTo);
    // The loop stops early once no call is idle.
    for (
      let position = this.#scannedTo;
      position < epoch.position && this.#calls.size > this.#due.size;
      position++
    ) {
      const keyString = epoch.keyStringAt(position);
      this.#idle.forEachContaining(keyString, (call) => {
        if (isDeliverable(call, keyString, epoch.partitionAt(position)))
          this.#makeDue(call, position);
      });
      this.groupRanges.forEachContaining(keyString, (range) => {
        const call = this.#idlePolls.get(range.group);
        if (call && isDeliverable(range, keyString, epoch.partitionAt(position)))
          this.#makeDue(call, position);
      });
    }
    this.#scannedTo = epoch.position;
  }

  /** Queues the call for the next wakeup. Its page will start at the position `from`. */
  #makeDue(call: WaitingCall, from: number): void {
    if (this.#due.has(call)) return;
    call.from = from;
    this.#removeIdle(call);
    this.#due.add(call);
    this.#schedule();
  }

  #removeIdle(call: WaitingCall): void {
    if (call.group === undefined) this.#idle.delete(call);
    else this.#idlePolls.delete(call.group);
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    const pauseMs = this.#notBeforeMs - this.clock.monotonicMs();
    // A pause below 1 ms is too short for a timer, so use the next event loop turn.
    if (pauseMs >= 1) this.timers.after(pauseMs, this.#wake);
    else this.timers.turn(this.#wake);
  }

  readonly #wake = (): void => {
    this.#scanNewEntries();
    this.#isScheduled = false;
    if (this.#due.size === 0) return;
    const { size } = this.#due;
    // For example, waking 100 calls pauses for 50 ms, 500 calls for 100 ms, and 5,000 for 500 ms.
    const pauseMs = Math.max(
      size / MAX_PAGES_PER_MS,
      Math.min(size / SLOW_PAGES_PER_MS, MAX_SLOW_PAUSE_MS),
    );
    this.#notBeforeMs = Math.max(this.#notBeforeMs, this.clock.monotonicMs()) + pauseMs;
    const shared = new SharedReads();
    for (const call of this.#due) call.end({ from: call.from, shared });
  };
}
