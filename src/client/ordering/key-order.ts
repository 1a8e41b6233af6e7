// Makes one connection's gets, puts and deletes of a key take effect in call order, even if the
// application does not await them. See "Order of calls" in ../requests/README.md.
//
// While a key has unfinished writes, it has a `CallList`: a linked list of its writes and of
// *followers*, such as gets, that wait for the writes before them. A write is sent once its
// `WriteKind` allows it. Entries leave from the front, which is when followers are notified.

import { HashChains, type Chained } from '../../core/hash-chains.js';
import { WaitQueue, type Waiter } from '../../core/load/wait-queue.js';
import { compareVersions, versionBelow, type Version } from '../../core/records/version.js';
import type { CallOptions } from '../../io/messages/link.js';
import type { Written } from '../options.js';

/** The size of `KeyOrder.#soleWrites`: a power of two, and twice the limit on writes in flight. */
const LONE_SLOTS = 4_096;

/**
 * Determines which writes of a key may be in flight together. Different kinds never are.
 *
 * - `stamped`: writes below LINEARIZABLE. Their versions order them however they arrive, so any
 *   number can be in flight.
 * - `linear`: LINEARIZABLE puts and deletes. They take effect in arrival order, so only one is in
 *   flight at a time. Of those that wait behind it, only the last is sent. The others are
 *   *skipped*, because it would overwrite them immediately.
 * - `conditional`: compare-and-sets, and LINEARIZABLE writes that are being resent. Any number can
 *   be in flight, and the key's consensus rounds decide between them.
 */
export type WriteKind = 'stamped' | 'linear' | 'conditional';

export interface OrderedWrite extends Waiter {
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly writeKind: WriteKind;
  readonly options: CallOptions;
  readonly record: Uint8Array;
  readonly version: Version;
  /** The write's entry in its key's list. Undefined until the key needs a list. */
  place: Place | undefined;
  /** Whether the write seems unable to reach enough replicas. */
  readonly isStuck: boolean;
  /** Whether later writes of the key can rely on `version` not being replaced by a higher one. */
  readonly hasFinalStamp: boolean;
  /** Sends a write that had to wait. */
  resume(): void;
  /** Completes a skipped `linear` write with `version`, after the write `by` has taken effect. */
  overwritten?(version: Version, by: Written): void;
}

/** A write that has taken effect. */
export interface Stored {
  readonly write: OrderedWrite;
  readonly written: Written;
}

/** Waits for the writes of a key that began before it. */
export interface Follower {
  /** `newest` is the write with the highest version, or undefined if none took effect. */
  onWritesEnded(newest: Stored | undefined): void;
}

/** The per-key call lists of one connection. */
export class KeyOrder {
  readonly #lines = new HashChains<Line>();
  /**
   * A fast path that avoids allocations. Most writes end before their key gets another call, so at
   * first a write only takes a slot here, chosen by key hash. It gets a list when a second call
   * arrives, or immediately if its slot is taken.
   */
  readonly #lone = Array.from<OrderedWrite | undefined>({ length: LONE_SLOTS });
  #loneCount = 0;

  get isEmpty(): boolean {
    return this.#lines.size + this.#loneCount === 0;
  }

  /** Returns true if the write may be sent now. Otherwise its `resume` is called later. */
  addWrite(write: OrderedWrite): boolean {
    const line = this.#lineOf(write.key, write.keyHash);
    const slot = write.keyHash & (LONE_SLOTS - 1);
    if (line !== undefined) return line.addWrite(write);
    if (this.#lone[slot] !== undefined) return this.#newLine(write).addWrite(write);
    this.#lone[slot] = write;
    this.#loneCount++;
    return true;
  }

  /** Called when a write has ended, with its result if it has taken effect. */
  endWrite(write: OrderedWrite, written: Written | undefined, clock: { nowMs(): number }): void {
    if (write.place === undefined) this.#freeSlot(write);
    else write.place.line.end(write.place, written, clock);
  }

  /**
   * Makes `follower` wait for the key's unfinished writes. If there are none, returns undefined and
   * never calls the follower.
   */
  follow(key: Uint8Array, keyHash: number, follower: Follower): Place | undefined {
    if (this.isEmpty) return undefined;
    return this.#lineOf(key, keyHash)?.append(undefined, follower);
  }

  /** Returns the key's list, if any. A write in `#soleWrites` is first moved to a new list. */
  #lineOf(key: Uint8Array, keyHash: number): Line | undefined {
    const lone = this.#lone[keyHash & (LONE_SLOTS - 1)];
    if (lone?.keyHash === keyHash && Buffer.compare(lone.key, key) === 0) {
      this.#freeSlot(lone);
      const line = this.#newLine(lone);
      line.addWrite(lone);
      return line;
    }
    for (let line = this.#lines.chain(keyHash); line !== undefined; line = line.next)
      if (line.keyHash === keyHash && Buffer.compare(line.key, key) === 0) return line;
    return undefined;
  }

  #newLine({ key, keyHash }: OrderedWrite): Line {
    const line = new Line(key, keyHash, this.#lines);
    this.#lines.add(line);
    return line;
  }

  #freeSlot(write: OrderedWrite): void {
    const slot = write.keyHash & (LONE_SLOTS - 1);
    if (this.#lone[slot] !== write) return;
    this.#lone[slot] = undefined;
    this.#loneCount--;
  }
}

/** One write or follower in a key's {@link CallList}. */
export class Place {
  next: Place | undefined = undefined;
  /** The state of the write. A follower's entry is always 'ended'. */
  state: 'waiting' | 'running' | 'ended' = 'ended';
  /** Set if the write has taken effect. */
  written: Written | undefined = undefined;

  constructor(
    readonly line: Line,
    /** The position in the list, which increases from front to back. */
    readonly number: number,
    readonly write: OrderedWrite | undefined,
    /** Cleared when the follower is notified early, by `skipStuckWrites`. */
    public follower: Follower | undefined,
  ) {}

  get isVacant(): boolean {
    return this.write === undefined && this.follower === undefined;
  }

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
   * Returns a replacement version for a `stamped` write whose version a node has rejected. A
   * brand-new version would win over later writes that are in flight or stored, so the result is
   * just below the first of those. Returns undefined if there are none.
   */
  stampBeforeLaterWrites(): Version | undefined {
    for (
      let later = this.next;
      later !== undefined && later.state !== 'waiting';
      later = later.next
    )
      if (later.write?.hasFinalStamp === true)
        return versionBelow(later.write.version, later.number - this.number);
    return undefined;
  }
}

/** The calls on one key, starting at its oldest unfinished write. It is deleted when it empties. */
class Line implements Chained<Line> {
  /** The next list in the same hash bucket. */
  next: Line | undefined = undefined;
  #first: Place | undefined = undefined;
  #last: Place | undefined = undefined;
  /** The highest-version successful write among those already removed from the front. */
  #newest: Stored | undefined = undefined;
  #running = 0;
  #lastStarted: OrderedWrite | undefined = undefined;
  /** The writes that may not be sent yet. Undefined if there are none. */
  #waiting: WaitQueue<Place> | undefined = undefined;
  #isStarting = false;

  constructor(
    readonly key: Uint8Array,
    readonly keyHash: number,
    private readonly lines: HashChains<Line>,
  ) {}

  append(write: OrderedWrite | undefined, follower: Follower | undefined): Place {
    const last = this.#last;
    const place = new Place(this, last === undefined ? 0 : last.number + 1, write, follower);
    if (last === undefined) this.#first = place;
    else last.next = place;
    return (this.#last = place);
  }

  addWrite(write: OrderedWrite): boolean {
    const place = (write.place = this.append(write, undefined));
    if (this.#waiting === undefined && this.#mayStart(write)) {
      this.#noteStart(place);
    } else {
      place.state = 'waiting';
      (this.#waiting ??= new WaitQueue(write.arrivedMs)).add(place);
    }
    return place.state === 'running';
  }

  /** Called when the write of `place` has ended, with its result if it has taken effect. */
  end(place: Place, written: Written | undefined, clock: { nowMs(): number }): void {
    const wasRunning = place.state === 'running';
    place.state = 'ended';
    place.written = written;
    if (wasRunning) this.#running--;
    const waiting = this.#waiting;
    if (waiting !== undefined) {
      waiting.delete(place);
      const nowMs = clock.nowMs();
      if (wasRunning || written !== undefined) waiting.countEnd(nowMs < place.deadlineMs, nowMs);
      // A write may end as soon as it starts, which re-enters this method. The outer call's loop
      // then starts the remaining writes.
      if (!this.#isStarting) this.#startWaiting(waiting, place, nowMs);
    }
    this.#shorten();
  }

  /**
   * Returns the `linear` writes that were skipped in favor of `sent`, and still await its result.
   */
  leftOutFor(sent: Place): OrderedWrite[] {
    const leftOut: OrderedWrite[] = [];
    for (const place of this.#waiting?.values() ?? []) {
      if (place.number > sent.number) break;
      leftOut.push(place.write as OrderedWrite);
    }
    return leftOut;
  }

  /**
   * Notifies the follower at `entry` early if all unfinished writes before it are stuck, or if
   * `force` is set. Thousands of reads may pass one stuck write, so this also unlinks the entries
   * that they leave behind.
   */
  passStuckWrites(place: Place, mustEnd: boolean): void {
    let newest = this.#newest;
    for (let one = this.#first; one !== place && one !== undefined; one = one.next) {
      const sent = one.state === 'waiting' ? this.#lastStarted : one.write;
      if (one.state !== 'ended' && sent?.isStuck !== true && !mustEnd) return;
      newest = newerOf(newest, one);
      while (one.next?.isVacant === true) one.next = one.next.next;
    }
    const { follower } = place;
    place.follower = undefined;
    follower?.onWritesEnded(newest);
  }

  #mayStart({ writeKind }: OrderedWrite): boolean {
    return (
      this.#running === 0 || (writeKind !== 'linear' && writeKind === this.#lastStarted?.writeKind)
    );
  }

  #noteStart(place: Place): void {
    place.state = 'running';
    this.#running++;
    this.#lastStarted = place.write;
  }

  #startWaiting(waiting: WaitQueue<Place>, ended: Place, nowMs: number): void {
    this.#isStarting = true;
    if (ended.written !== undefined) overwriteEarlier(waiting, ended, ended.written);
    for (;;) {
      if (this.#running === 0) waiting.refuseLate(nowMs);
      const first = waiting.first?.write;
      if (first === undefined || !this.#mayStart(first)) break;
      const place = nextToSend(waiting);
      waiting.delete(place);
      this.#noteStart(place);
      place.write?.resume();
    }
    if (waiting.size === 0) this.#waiting = undefined;
    this.#isStarting = false;
  }

  /** Removes ended entries from the front and notifies their followers, which may append more. */
  #shorten(): void {
    for (let place = this.#first; place?.state === 'ended'; place = this.#first) {
      this.#first = place.next;
      place.next = undefined;
      if (this.#first === undefined) this.lines.delete(this);
      else this.#newest = newerOf(this.#newest, place);
      place.follower?.onWritesEnded(this.#newest);
    }
  }
}

/**
 * Returns the first waiting write, or the last of consecutive `linear` ones. A write that requests
 * a receipt (a report of which replicas acknowledged it) is never skipped.
 */
function nextToSend(waiting: WaitQueue<Place>): Place {
  let chosen = waiting.first as Place;
  if (chosen.write?.writeKind !== 'linear') return chosen;
  for (const place of waiting.values()) {
    if (place.write?.writeKind !== 'linear') break;
    chosen = place;
    if (place.write.options.receipt) break;
  }
  return chosen;
}

/**
 * Completes the writes that were skipped in favor of `last`. Each gets its own version just below
 * that of `last`, in call order.
 */
function overwriteEarlier(waiting: WaitQueue<Place>, last: Place, written: Written): void {
  for (let place; (place = waiting.first) !== undefined && place.number < last.number;)
    place.write?.overwritten?.(versionBelow(written.version, last.number - place.number), written);
}

function newerOf(newest: Stored | undefined, { write, written }: Place): Stored | undefined {
  if (write === undefined || written === undefined) return newest;
  const isOlder = newest && compareVersions(written.version, newest.written.version) < 0;
  return isOlder === true ? newest : { write, written };
}
