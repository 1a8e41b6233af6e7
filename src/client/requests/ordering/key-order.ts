// Makes one connection's gets, puts and deletes of a key take effect in call order, even if the
// application does not await them. See "Order of calls" in ../README.md.
//
// While a key has unfinished writes, it has a `CallList`: a linked list, in call order, of its
// writes and of *followers*, such as gets, that wait for the writes before them. Entries leave the
// list only at the front, and a follower is notified when it gets there.
//
// For example, A, B and C are LINEARIZABLE puts, and G is a get:
//
//   event           list     in flight  waiting  effect
//   A is called     A        A
//   B, G, C follow  A B G C  A          B C
//   A ends          B G C    C          B        B is *skipped*: C would overwrite it at once.
//   C succeeds      (empty)                      B succeeds too, with a version just below that
//                                                of C. Then G is notified, and is given B.

import { HashChains, type Chained } from '../../../core/hash-chains.js';
import { WaitQueue, type Waiter } from '../../../core/load/wait-queue.js';
import { compareVersions, versionBelow, type Version } from '../../../core/records/version.js';
import type { CallOptions } from '../../../io/messages/link.js';
import type { Written } from '../../api/types/options.js';

/** The size of `KeyOrder.#soleWrites`: a power of two, and twice the limit on writes in flight. */
const SOLE_WRITE_SLOTS = 4_096;

/**
 * Determines which writes of a key may be in flight together. Different kinds never are.
 *
 * - `stamped`: writes below LINEARIZABLE. Their versions determine their order, whichever arrives
 *   first, so any number can be in flight.
 * - `linear`: LINEARIZABLE puts and deletes. They take effect in arrival order, so only one is in
 *   flight at a time. Of the writes that wait behind it, only the last is sent, and the others are
 *   skipped.
 * - `conditional`: LINEARIZABLE writes that may leave the key as it is, so that no write can be
 *   skipped in their favor. These are compare-and-sets, counter additions, and puts or deletes that
 *   the caller resends, whose first try may already have taken effect. Any number can be in flight,
 *   and the key's consensus rounds decide between them.
 */
export type WriteKind = 'stamped' | 'linear' | 'conditional';

/** What the call order needs to know about a put, a delete or a compare-and-set. */
export interface OrderedWrite extends Waiter {
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly writeKind: WriteKind;
  readonly options: CallOptions;
  readonly record: Uint8Array;
  readonly version: Version;
  /** The write's entry in its key's list. Undefined until the key needs a list. */
  orderEntry: CallListEntry | undefined;
  /** Whether the write seems unable to reach enough replicas. */
  readonly isWaitingForReplicas: boolean;
  /**
   * Whether `version` is final. Until then, a node may reject it as too far ahead of its clock, and
   * the write then gets a new version.
   */
  readonly hasFinalStamp: boolean;
  /** Sends a write that had to wait. */
  resume(): void;
  /** Completes a skipped `linear` write with `version`, once a later write has taken effect. */
  completeAsOverwritten?(version: Version, by: Written): void;
}

/** A write that has taken effect. */
export interface CompletedWrite {
  readonly write: OrderedWrite;
  /** The write's result, which includes the version under which it was stored. */
  readonly written: Written;
}

/** Waits for the writes of a key that began before it. */
export interface WriteFollower {
  /** `newest` is the write with the highest version, or undefined if none took effect. */
  onWritesEnded(newest: CompletedWrite | undefined): void;
}

/** The per-key call lists of one connection. */
export class KeyOrder {
  readonly #lists = new HashChains<CallList>();
  /**
   * A fast path that avoids allocations. Most writes end before their key gets another call, so at
   * first a write only takes a slot here, chosen by key hash. It gets a list when a second call
   * arrives, or immediately if its slot is taken.
   */
  readonly #soleWrites = Array.from<OrderedWrite | undefined>({ length: SOLE_WRITE_SLOTS });
  #soleWriteCount = 0;

  get isEmpty(): boolean {
    return this.#lists.size + this.#soleWriteCount === 0;
  }

  /** Returns true if the write may be sent now. Otherwise its `resume` is called later. */
  addWrite(write: OrderedWrite): boolean {
    const list = this.#findList(write.key, write.keyHash);
    const slot = write.keyHash & (SOLE_WRITE_SLOTS - 1);
    if (list !== undefined) return list.addWrite(write);
    if (this.#soleWrites[slot] !== undefined) return this.#createList(write).addWrite(write);
    this.#soleWrites[slot] = write;
    this.#soleWriteCount++;
    return true;
  }

  /** Called when a write has ended, with its result if it has taken effect. */
  endWrite(write: OrderedWrite, written: Written | undefined, clock: { nowMs(): number }): void {
    if (write.orderEntry === undefined) this.#freeSlot(write);
    else write.orderEntry.list.end(write.orderEntry, written, clock);
  }

  /**
   * Makes `follower` wait for the key's unfinished writes. If there are none, returns undefined and
   * never calls the follower.
   */
  follow(key: Uint8Array, keyHash: number, follower: WriteFollower): CallListEntry | undefined {
    if (this.isEmpty) return undefined;
    return this.#findList(key, keyHash)?.append(/* write */ undefined, follower);
  }

  /** Returns the key's list, if any. A write in `#soleWrites` is first moved to a new list. */
  #findList(key: Uint8Array, keyHash: number): CallList | undefined {
    const soleWrite = this.#soleWrites[keyHash & (SOLE_WRITE_SLOTS - 1)];
    if (soleWrite?.keyHash === keyHash && Buffer.compare(soleWrite.key, key) === 0) {
      this.#freeSlot(soleWrite);
      const list = this.#createList(soleWrite);
      list.addWrite(soleWrite);
      return list;
    }
    for (let list = this.#lists.chain(keyHash); list !== undefined; list = list.next)
      if (list.keyHash === keyHash && Buffer.compare(list.key, key) === 0) return list;
    return undefined;
  }

  #createList({ key, keyHash }: OrderedWrite): CallList {
    const list = new CallList(key, keyHash, this.#lists);
    this.#lists.add(list);
    return list;
  }

  #freeSlot(write: OrderedWrite): void {
    const slot = write.keyHash & (SOLE_WRITE_SLOTS - 1);
    if (this.#soleWrites[slot] !== write) return;
    this.#soleWrites[slot] = undefined;
    this.#soleWriteCount--;
  }
}

/** One write or follower in a key's {@link CallList}. */
export class CallListEntry {
  next: CallListEntry | undefined = undefined;
  /**
   * The state of the entry's write: not sent, in flight, or finished. A follower's entry has no
   * write that later entries must wait for, so it is 'ended' from the start.
   */
  state: 'waiting' | 'running' | 'ended' = 'ended';
  /** Set if the write has taken effect. */
  written: Written | undefined = undefined;

  constructor(
    readonly list: CallList,
    /** The position in the list, which increases from front to back. */
    readonly position: number,
    readonly write: OrderedWrite | undefined,
    /** Cleared when the follower is notified early, by `passWritesWaitingForReplicas`. */
    public follower: WriteFollower | undefined,
  ) {}

  /** Whether this is the leftover entry of a follower that has been notified early. */
  get isVacant(): boolean {
    return this.write === undefined && this.follower === undefined;
  }

  // The next three members let the entry wait in a `WaitQueue`. Under overload, that queue calls
  // `refuse` on the writes that have waited too long.
  get arrivedMs(): number {
    return (this.write as OrderedWrite).arrivedMs;
  }

  get deadlineMs(): number {
    return (this.write as OrderedWrite).deadlineMs;
  }

  refuse(): void {
    this.write?.refuse();
  }

  /**
   * Returns a replacement version for a `stamped` write whose version a node has rejected, or
   * undefined if a brand-new version will do.
   *
   * Suppose that put A is rejected while a later put B of the same key is in flight or stored. With
   * a brand-new version, A would win over B. So A gets a version just below that of B: lower by
   * their distance in the list, which keeps several rejected writes in call order.
   */
  stampBeforeLaterWrites(): Version | undefined {
    for (
      let later = this.next;
      later !== undefined && later.state !== 'waiting';
      later = later.next
    )
      if (later.write?.hasFinalStamp === true)
        return versionBelow(later.write.version, later.position - this.position);
    return undefined;
  }
}

/**
 * The calls on one key, starting at its oldest unfinished write. It is deleted when it empties.
 *
 * Each unfinished write is either 'running' and counted in `#inFlightCount`, or 'waiting' and
 * queued in `#waiting`. All progress comes from `end`, which takes three steps:
 *
 * 1. It marks the write as 'ended', and takes it out of the count or the queue.
 * 2. `#startWaiting` completes the writes that were skipped in its favor, and sends the next ones.
 * 3. `#removeEnded` removes the ended entries at the front, and notifies their followers.
 *
 * Step 2 can end other writes synchronously: by completing a skipped write, by rejecting one under
 * overload, or by sending one that fails at once. Each of those calls `end` again. The nested call
 * takes only steps 1 and 3, and leaves step 2 to the loop of the outer call.
 */
class CallList implements Chained<CallList> {
  /** The next list in the same hash bucket. */
  next: CallList | undefined = undefined;
  #first: CallListEntry | undefined = undefined;
  #last: CallListEntry | undefined = undefined;
  /** The highest-version successful write among those already removed from the front. */
  #newest: CompletedWrite | undefined = undefined;
  #inFlightCount = 0;
  /** The write that was sent last. All writes in flight are of its kind. */
  #lastStarted: OrderedWrite | undefined = undefined;
  /**
   * The writes that may not be sent yet. Skipped `linear` writes stay here until the write that was
   * sent in their place has ended. Undefined if there are none.
   */
  #waiting: WaitQueue<CallListEntry> | undefined = undefined;
  /** True during step 2. */
  #isStarting = false;

  constructor(
    readonly key: Uint8Array,
    readonly keyHash: number,
    private readonly lists: HashChains<CallList>,
  ) {}

  append(write: OrderedWrite | undefined, follower: WriteFollower | undefined): CallListEntry {
    const last = this.#last;
    const entry = new CallListEntry(
      this,
      last === undefined ? 0 : last.position + 1,
      write,
      follower,
    );
    if (last === undefined) this.#first = entry;
    else last.next = entry;
    this.#last = entry;
    return entry;
  }

  /** Returns true if the write may be sent now. */
  addWrite(write: OrderedWrite): boolean {
    const entry = this.append(write, /* follower */ undefined);
    write.orderEntry = entry;
    if (this.#waiting === undefined && this.#mayStart(write)) {
      this.#recordStart(entry);
    } else {
      entry.state = 'waiting';
      this.#waiting ??= new WaitQueue(write.arrivedMs);
      this.#waiting.add(entry);
    }
    return entry.state === 'running';
  }

  /** Called when the write of `entry` has ended, with its result if it has taken effect. */
  end(entry: CallListEntry, written: Written | undefined, clock: { nowMs(): number }): void {
    const wasRunning = entry.state === 'running';
    entry.state = 'ended';
    entry.written = written;
    if (wasRunning) this.#inFlightCount--;
    const waiting = this.#waiting;
    if (waiting !== undefined) {
      waiting.delete(entry);
      const nowMs = clock.nowMs();
      // The queue detects overload by comparing arrivals with the writes that were served in time.
      // A write was served if it was sent, or was skipped and has succeeded (`written`). A write
      // that failed while still in the queue does not count.
      if (wasRunning || written !== undefined) waiting.countEnd(nowMs < entry.deadlineMs, nowMs);
      if (!this.#isStarting) this.#startWaiting(waiting, entry, nowMs);
    }
    this.#removeEnded();
  }

  /**
   * Returns the `linear` writes that were skipped in favor of `sent`, and still await its result.
   */
  findSkippedWrites(sent: CallListEntry): OrderedWrite[] {
    const skipped: OrderedWrite[] = [];
    for (const entry of this.#waiting?.values() ?? []) {
      if (entry.position > sent.position) break;
      skipped.push(entry.write as OrderedWrite);
    }
    return skipped;
  }

  /**
   * Notifies the follower at `entry` early if all unfinished writes before it are waiting for
   * unreachable replicas, or if `force` is set. The writes themselves continue as before.
   *
   * A get at ONE or a zone-local level calls this, because it needs fewer replicas and should not
   * fail with those writes. It sets `force` just before its deadline.
   */
  passWritesWaitingForReplicas(entry: CallListEntry, force: boolean): void {
    let newest = this.#newest;
    for (
      let earlier = this.#first;
      earlier !== entry && earlier !== undefined;
      earlier = earlier.next
    ) {
      // A write that has not been sent is judged by the write in flight ahead of it.
      const sent = earlier.state === 'waiting' ? this.#lastStarted : earlier.write;
      if (earlier.state !== 'ended' && sent?.isWaitingForReplicas !== true && !force) return;
      newest = pickNewer(newest, earlier);
      // Thousands of gets may pass one unfinished write, so unlink the entries that they left
      // behind.
      while (earlier.next?.isVacant === true) earlier.next = earlier.next.next;
    }
    const { follower } = entry;
    entry.follower = undefined;
    follower?.onWritesEnded(newest);
  }

  /**
   * Whether a write may be sent: either none is in flight, or those in flight are of its own kind
   * and that kind allows several.
   */
  #mayStart({ writeKind }: OrderedWrite): boolean {
    return (
      this.#inFlightCount === 0 ||
      (writeKind !== 'linear' && writeKind === this.#lastStarted?.writeKind)
    );
  }

  #recordStart(entry: CallListEntry): void {
    entry.state = 'running';
    this.#inFlightCount++;
    this.#lastStarted = entry.write;
  }

  /** Step 2 of `end`. If `ended` has failed, the writes skipped in its favor can still be sent. */
  #startWaiting(waiting: WaitQueue<CallListEntry>, ended: CallListEntry, nowMs: number): void {
    this.#isStarting = true;
    if (ended.written !== undefined) completeSkippedWrites(waiting, ended, ended.written);
    for (;;) {
      // If the queue is overloaded, this rejects the writes that have waited too long.
      if (this.#inFlightCount === 0) waiting.shedOldCalls(nowMs);
      const first = waiting.first?.write;
      if (first === undefined || !this.#mayStart(first)) break;
      const entry = nextToSend(waiting);
      waiting.delete(entry);
      this.#recordStart(entry);
      entry.write?.resume();
    }
    if (waiting.size === 0) this.#waiting = undefined;
    this.#isStarting = false;
  }

  /** Step 3 of `end`. A follower that is notified may append new entries. */
  #removeEnded(): void {
    for (let entry = this.#first; entry?.state === 'ended'; entry = this.#first) {
      this.#first = entry.next;
      entry.next = undefined;
      // `#newest` is kept only for the followers behind `entry`, and the last entry has none.
      if (this.#first === undefined) this.lists.delete(this);
      else this.#newest = pickNewer(this.#newest, entry);
      entry.follower?.onWritesEnded(this.#newest);
    }
  }
}

/**
 * Returns the waiting write to send next: the first, unless the queue starts with several `linear`
 * writes, of which only the last is sent. A write that requests a receipt (a report of which
 * replicas acknowledged it) is never skipped.
 */
function nextToSend(waiting: WaitQueue<CallListEntry>): CallListEntry {
  let chosen = waiting.first as CallListEntry;
  if (chosen.write?.writeKind !== 'linear') return chosen;
  for (const entry of waiting.values()) {
    if (entry.write?.writeKind !== 'linear') break;
    chosen = entry;
    if (entry.write.options.receipt) break;
  }
  return chosen;
}

/**
 * Completes the writes that were skipped in favor of `sent`. Each gets its own version just below
 * that of `sent`, in call order.
 */
function completeSkippedWrites(
  waiting: WaitQueue<CallListEntry>,
  sent: CallListEntry,
  written: Written,
): void {
  // `completeAsOverwritten` ends the write, and so calls `CallList.end`, which removes the entry
  // from `waiting`. Each iteration therefore finds a new first entry.
  for (let entry = waiting.first; entry && entry.position < sent.position; entry = waiting.first)
    entry.write?.completeAsOverwritten?.(
      versionBelow(written.version, sent.position - entry.position),
      written,
    );
}

/** Returns the newer of `newest` and the entry's write, which counts only if it took effect. */
function pickNewer(
  newest: CompletedWrite | undefined,
  { write, written }: CallListEntry,
): CompletedWrite | undefined {
  if (write === undefined || written === undefined) return newest;
  const isOlder = newest && compareVersions(written.version, newest.written.version) < 0;
  return isOlder === true ? newest : { write, written };
}
