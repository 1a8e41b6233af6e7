import { invariant } from '../invariant.js';
import {
  ANSWERED,
  floorOf,
  SERIAL,
  MAX_REMEMBERED,
  NOT_KNOWN,
  TableBuilder,
  TableReader,
  withOverflow,
  type AnsweredRequest,
} from './dedup-table.js';
import { Overflow } from './dedup-overflow.js';
import { reachMs } from '../clocks/hlc.js';
import { MAX_RETRY_AGE_MS, REPLICA_DRIFT_FACTOR } from '../limits.js';
import { compareVersions, higherVersion, type Version } from '../records/version.js';

/*
 * A retry must get the answer of its first attempt, but a table has room for few requests. If a
 * dropped request looked new, its retry would take effect twice. So the *floor* of the table rises
 * to the highest dropped id, and an id at or below it that is listed nowhere counts as forgotten.
 * Dropped requests that may still be retried move to the *overflow* (dedup-overflow.ts).
 *
 * With room for three, and ids that name their writer and their time:
 *
 *   event                        floor  listed        overflow  a retry of a1 is
 *   a1, b2 and b3 are answered   0      a1 b2 b3                answered
 *   b4 is answered               a1     b2 b3 b4      a1        answered, by the overflow
 *   a5 says that a1 has ended    b2     b3 b4 a5      b2        forgotten
 *
 * A node with a wrong clock can push the floor ahead of the present time, where it says nothing
 * about present requests. A *mark* then stands in for it: an entry just above the highest present
 * request that was dropped.
 */

/** What a record knows about a request. */
export type Remembered =
  | { readonly kind: 'answered'; readonly result: number; readonly version: Version }
  /** The request was never answered: it is not listed, and is above all of its writer that were dropped. */
  | { readonly kind: 'new' }
  /** The request may have been answered and dropped from the table, so it must not be applied. */
  | { readonly kind: 'forgotten' };

/**
 * Describes a floor that is ahead of the present time. This happens when a node with a wrong clock
 * has written the key. Every new request is then below the floor, and would be refused as
 * forgotten.
 */
export interface FloorAhead {
  /**
   * The highest request id that is ahead, dropped or listed. It only rises, and only when a node
   * with a wrong clock writes the key again.
   */
  readonly highest: Version;
  /** Requests above this wall time are ahead. Those up to it may come from a right clock. */
  readonly beyondMs: number;
  /** How many listed requests are ahead. */
  readonly listed: number;
}

/** Undefined when the floor is not ahead of a clock that shows `nowMs`. */
export function floorAheadOf(
  dedupTable: Uint8Array,
  nowMs: number,
  maxDriftMs: number,
): FloorAhead | undefined {
  let highest = floorOf(dedupTable);
  if (highest.wallMs <= reachMs(nowMs, maxDriftMs)) return undefined;
  const beyondMs = nowMs + REPLICA_DRIFT_FACTOR * maxDriftMs;
  let listed = 0;
  for (const reader = new TableReader(dedupTable); reader.next();) {
    if (reader.id.wallMs <= beyondMs) continue;
    listed += 1;
    if (compareVersions(reader.id, highest) > 0) highest = { ...reader.id };
  }
  return { highest, beyondMs, listed };
}

/** Looks a request up. `ahead` is given if the floor is ahead, and so says nothing about it. */
export function recall(
  dedupTable: Uint8Array,
  id: Version,
  isSerial = false,
  ahead?: FloorAhead,
): Remembered {
  const reader = new TableReader(dedupTable);
  let isForgotten = false;
  while (reader.next()) {
    const order = compareVersions(reader.id, id);
    if (order === 0) {
      return { kind: 'answered', result: reader.result & ~SERIAL, version: { ...reader.version } };
    }
    if (order < 0) continue;
    if (isSerial && isSerialOfWriter(reader, id)) isForgotten = true;
    const isOfPresent = ahead !== undefined && reader.id.wallMs <= ahead.beyondMs;
    if (isOfPresent && reader.result === NOT_KNOWN) isForgotten = true;
  }
  if (isForgotten) return { kind: 'forgotten' };
  const floor = floorOf(dedupTable);
  if (ahead !== undefined || compareVersions(id, floor) > 0) return { kind: 'new' };
  const overflow = new Overflow(reader.overflow, floor);
  const own = overflow.tableOf(id);
  const known: Remembered = own === undefined ? { kind: 'new' } : recall(own, id, isSerial);
  const mayBeDropped = known.kind === 'new' && compareVersions(id, overflow.floor) <= 0;
  return mayBeDropped ? { kind: 'forgotten' } : known;
}

/** Whether a request stamped after `id`, and no later than `untilMs`, has changed the key. */
export function hasChangedAfter(dedupTable: Uint8Array, id: Version, untilMs: number): boolean {
  for (const reader = new TableReader(dedupTable); reader.next();) {
    if (reader.id.wallMs > untilMs || compareVersions(reader.id, id) <= 0) continue;
    const code = reader.result & ~SERIAL;
    if (code === ANSWERED.applied || code === ANSWERED.added) return true;
  }
  return false;
}

/** Whether the listed request is a serial one of the client that sent request `id`. */
function isSerialOfWriter(
  { id: { writerHi, writerLo }, result }: AnsweredRequest,
  id: Version,
): boolean {
  return (result & SERIAL) !== 0 && writerHi === id.writerHi && writerLo === id.writerLo;
}

/**
 * Adds a request that the table does not list yet, and returns the new table.
 *
 * `maxDriftMs` is how far a healthy clock may be from the median. The writer of the request has
 * no open request that is more than `openMs` older.
 */
export function remember(
  dedupTable: Uint8Array,
  answered: AnsweredRequest,
  nowMs: number,
  maxDriftMs = 0,
  openMs = 0,
): Uint8Array {
  const update = new TableUpdate(dedupTable, nowMs, maxDriftMs);
  update.dropOldest();
  return update.moveDroppedToOverflow(update.insert(answered), answered.id, openMs);
}

/** One pass over a table, from its oldest request to its newest, in the three steps of `remember`. */
class TableUpdate {
  readonly #reader: TableReader;
  readonly #ahead: FloorAhead | undefined;
  /** Requests before this wall time can no longer be retried. */
  readonly #oldestMs: number;
  /** Requests after this wall time are ahead. They are dropped, to make room for present ones. */
  readonly #endMs: number;
  readonly #dropped: AnsweredRequest[] = [];
  #floor: Version;
  /** The highest dropped request of the present time, if the floor may be ahead of it. */
  #toMark: Version | undefined;
  /** Whether the reader stands at a request. */
  #hasRequest = false;

  constructor(
    private readonly table: Uint8Array,
    private readonly nowMs: number,
    private readonly maxDriftMs: number,
  ) {
    this.#reader = new TableReader(table);
    this.#ahead = floorAheadOf(table, nowMs, maxDriftMs);
    this.#oldestMs = nowMs - MAX_RETRY_AGE_MS;
    this.#endMs = this.#ahead?.beyondMs ?? Infinity;
    this.#floor = this.#ahead?.highest ?? floorOf(table);
    this.#advance();
  }

  /** Drops requests that are too old to be retried, and the oldest until there is room. */
  dropOldest(): void {
    const reader = this.#reader;
    for (; this.#hasRequest; this.#advance()) {
      const added = this.#toMark === undefined ? 1 : 2;
      const hasRoom = reader.left - (this.#ahead?.listed ?? 0) + added < MAX_REMEMBERED;
      if (hasRoom && reader.id.wallMs >= this.#oldestMs) return;
      const { result } = reader;
      const id = { ...reader.id };
      if (result !== NOT_KNOWN) this.#dropped.push({ id, result, version: { ...reader.version } });
      this.#raiseFloor(id);
    }
  }

  #raiseFloor(id: Version): void {
    const isHigher = compareVersions(id, this.#floor) > 0;
    const lower = isHigher ? this.#floor : id;
    if (isHigher) this.#floor = id;
    // The clock of another node may be up to 2 * maxDriftMs behind this one. That node may find
    // the floor ahead when this one does not, and then it needs the mark.
    const mayBeAhead = this.#floor.wallMs > this.nowMs - 2 * this.maxDriftMs;
    const isOfPresent = lower.wallMs >= this.#oldestMs && lower.wallMs <= this.#endMs;
    if (mayBeAhead && isOfPresent) this.#toMark = lower;
  }

  /**
   * The requests that stay, with `answered` and the mark in their places. A serial request replaces
   * the one before it of the same client.
   */
  insert(answered: AnsweredRequest): Uint8Array {
    const reader = this.#reader;
    const builder = new TableBuilder(this.#floor);
    const mark = this.#toMark && markAbove(this.#toMark);
    const isMarkFirst = mark !== undefined && compareVersions(mark.id, answered.id) < 0;
    if (isMarkFirst) builder.add(mark);
    const isSerial = (answered.result & SERIAL) !== 0;
    for (; this.#hasRequest && compareVersions(reader.id, answered.id) < 0; this.#advance()) {
      if (!isSerial || !isSerialOfWriter(reader, answered.id)) builder.add(reader);
    }
    builder.add(answered);
    if (mark !== undefined && !isMarkFirst) builder.add(mark);
    for (; this.#hasRequest; this.#advance()) builder.add(reader);
    return builder.finish();
  }

  /** Keeps the dropped requests that may still be retried, and lets go of those that `id` has ended. */
  moveDroppedToOverflow(table: Uint8Array, id: Version, openMs: number): Uint8Array {
    const stored = this.#reader.overflow;
    // Requests that are ahead were dropped without a trace, so an overflow would be incomplete.
    if (this.#ahead !== undefined) return table;
    if (this.#dropped.length === 0 && stored.length === 0) return table;
    const oldestMs = this.#oldestMs;
    const overflow = new Overflow(stored, floorOf(this.table));
    for (const request of this.#dropped) {
      invariant(compareVersions(request.id, this.#floor) <= 0, 'a dropped request would look new');
      if (request.id.wallMs >= oldestMs) overflow.update(request.id, oldestMs, request);
      else overflow.floor = higherVersion(overflow.floor, request.id);
    }
    overflow.update(id, id.wallMs - openMs);
    return withOverflow(table, overflow.encode(oldestMs));
  }

  #advance(): void {
    this.#hasRequest = this.#reader.next() && this.#reader.id.wallMs <= this.#endMs;
  }
}

/**
 * An entry that says {@link NOT_KNOWN} for all requests up to this one. Its id belongs to no
 * request, because no writer has this id.
 */
function markAbove(forgotten: Version): AnsweredRequest {
  const id = { ...forgotten, writerHi: 0xffffffff, writerLo: 0xffffffff };
  return { id, result: NOT_KNOWN, version: id };
}
