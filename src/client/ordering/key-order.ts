import { HashChains, type Chained } from '../../core/hash-chains.js';
import { WaitQueue, type Waiter } from '../../core/load/wait-queue.js';
import { compareVersions, versionBelow, type Version } from '../../core/records/version.js';
import type { CallOptions } from '../../io/messages/link.js';
import type { Written } from '../options.js';

/** A power of two, and twice the writes that can be in flight. */
const LONE_SLOTS = 4_096;

/**
 * Says which writes of a key may be in flight together. Writes of two kinds never are.
 *
 * - `stamped`: plain writes. Their stamps order them, in whatever order they arrive.
 * - `linear`: LINEARIZABLE puts and deletes. They take effect as they arrive, so one is in flight at
 *   a time. Of those that wait for it only the last is sent, which would overwrite the others at once.
 * - `conditional`: compare-and-sets, and LINEARIZABLE writes that are sent again. The key decides
 *   between them.
 */
export type WriteKind = 'stamped' | 'linear' | 'conditional';

export interface OrderedWrite extends Waiter {
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly writeKind: WriteKind;
  readonly options: CallOptions;
  readonly record: Uint8Array;
  readonly version: Version;
  /** Set once the write is in a line. */
  place: Place | undefined;
  /** Whether the write was found to lack its replicas. */
  readonly isStuck: boolean;
  /** Whether later writes of the key can rely on `version` not being replaced by a higher one. */
  readonly hasFinalStamp: boolean;
  /** Sends a write that had to wait. */
  resume(): void;
  /** Ends a `linear` write that was never sent: a later one has overwritten it. */
  overwritten?(version: Version, by: Written): void;
}

/** A write that has taken effect. */
export interface Stored {
  readonly write: OrderedWrite;
  readonly written: Written;
}

/** Waits for the writes of a key that began before it. */
export interface Follower {
  /** `newest` is the one with the highest version, if any has taken effect. */
  onWritesEnded(newest: Stored | undefined): void;
}

/** Keeps the calls of each key of one connection in their order. See "Order of calls" in README.md. */
export class KeyOrder {
  readonly #lines = new HashChains<Line>();
  /**
   * Most writes end before another call of their key comes. Until then such a write has no line, but
   * only a slot here, by its hash. If the slot is taken, it gets a line at once.
   */
  readonly #lone = Array.from<OrderedWrite | undefined>({ length: LONE_SLOTS });
  #loneCount = 0;

  get isEmpty(): boolean {
    return this.#lines.size + this.#loneCount === 0;
  }

  /** Whether the write may be sent at once. If not, its `resume` is called later. */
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

  /** Undefined if no write of the key is open. Then the follower is not called. */
  follow(key: Uint8Array, keyHash: number, follower: Follower): Place | undefined {
    if (this.isEmpty) return undefined;
    return this.#lineOf(key, keyHash)?.append(undefined, follower);
  }

  /** Makes the line if the key has a lone write. */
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

/** A write or a follower in the line of its key. */
export class Place {
  next: Place | undefined = undefined;
  state: 'waiting' | 'running' | 'ended' = 'ended';
  /** Set if the write has taken effect. */
  written: Written | undefined = undefined;

  constructor(
    readonly line: Line,
    /** Grows along the line. */
    readonly number: number,
    readonly write: OrderedWrite | undefined,
    /** Undefined once the follower was told that it need not wait. */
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
   * For a plain write whose stamp was refused. A new stamp would put it ahead of later writes that are
   * in flight or stored, so it gets one just below theirs. Undefined if there are none.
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

/** The calls of one key, from its oldest open write on. A line without an open write is deleted. */
class Line implements Chained<Line> {
  next: Line | undefined = undefined;
  #first: Place | undefined = undefined;
  #last: Place | undefined = undefined;
  /** The newest of the writes that have left the front of the line. */
  #newest: Stored | undefined = undefined;
  #running = 0;
  #lastStarted: OrderedWrite | undefined = undefined;
  /** Only while writes wait. */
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
      // A write may end as it starts, which leads here again. The outer loop then goes on.
      if (!this.#isStarting) this.#startWaiting(waiting, place, nowMs);
    }
    this.#shorten();
  }

  /** The `linear` writes that still wait because the later one at `sent` was sent in their place. */
  leftOutFor(sent: Place): OrderedWrite[] {
    const leftOut: OrderedWrite[] = [];
    for (const place of this.#waiting?.values() ?? []) {
      if (place.number > sent.number) break;
      leftOut.push(place.write as OrderedWrite);
    }
    return leftOut;
  }

  /**
   * Tells the follower of `place` at once if all open writes before it lack their replicas, or if it
   * `mustEnd`. Thousands of reads may pass one stuck write, so their places are unlinked on the way.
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

  /** Takes all places from the front that wait for nothing. A follower may add places meanwhile. */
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

/** The first write that waits, or the last of a run of `linear` ones. A receipt needs a request. */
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

/** Ends the writes that were left out in favour of `last`. Each gets a version of its own, in order. */
function overwriteEarlier(waiting: WaitQueue<Place>, last: Place, written: Written): void {
  for (let place; (place = waiting.first) !== undefined && place.number < last.number;)
    place.write?.overwritten?.(versionBelow(written.version, last.number - place.number), written);
}

function newerOf(newest: Stored | undefined, { write, written }: Place): Stored | undefined {
  if (write === undefined || written === undefined) return newest;
  const isOlder = newest && compareVersions(written.version, newest.written.version) < 0;
  return isOlder === true ? newest : { write, written };
}
