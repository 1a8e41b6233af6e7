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
 * Requests that are too old to be retried are dropped, and so are the oldest when the table is
 * full. The floor rises to the highest dropped id. Without that, a retry of a dropped request
 * would look new and take effect twice. Those that may still be retried move to the overflow. A
 * serial request replaces the one before it of the same client.
 *
 * When the floor is ahead of the present time, it cannot tell which of the present requests were
 * dropped. A mark does that instead: an entry just above the highest of them. Requests that are
 * ahead themselves are dropped first, to make room for present ones.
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
  const oldestMs = nowMs - MAX_RETRY_AGE_MS;

  const ahead = floorAheadOf(dedupTable, nowMs, maxDriftMs);
  const endMs = ahead?.beyondMs ?? Infinity;
  let highest = ahead?.highest ?? floorOf(dedupTable);
  let forgotten: Version | undefined;
  const dropped: AnsweredRequest[] = [];
  const reader = new TableReader(dedupTable);
  const next = (): boolean => reader.next() && reader.id.wallMs <= endMs;
  let hasRequest = next();
  for (; hasRequest; hasRequest = next()) {
    const more = forgotten === undefined ? 1 : 2;
    const hasRoom = reader.left - (ahead?.listed ?? 0) + more < MAX_REMEMBERED;
    if (hasRoom && reader.id.wallMs >= oldestMs) break;
    const { id, result, version } = reader;
    if (result !== NOT_KNOWN) dropped.push({ id: { ...id }, result, version: { ...version } });
    let below = highest;
    if (compareVersions(reader.id, highest) > 0) highest = { ...reader.id };
    else below = { ...reader.id };
    // The clock of another node may be up to 2 * maxDriftMs behind this one. That node may find
    // the floor ahead when this one does not, and then it needs the mark.
    const mayBeAhead = highest.wallMs > nowMs - 2 * maxDriftMs;
    if (mayBeAhead && below.wallMs >= oldestMs && below.wallMs <= endMs) forgotten = below;
  }
  const builder = new TableBuilder(highest);
  const mark = forgotten && markAbove(forgotten);
  const isMarkFirst = mark !== undefined && compareVersions(mark.id, answered.id) < 0;
  if (isMarkFirst) builder.add(mark);
  const isSerial = (answered.result & SERIAL) !== 0;
  for (; hasRequest && compareVersions(reader.id, answered.id) < 0; hasRequest = next()) {
    if (!isSerial || !isSerialOfWriter(reader, answered.id)) builder.add(reader);
  }
  builder.add(answered);
  if (mark !== undefined && !isMarkFirst) builder.add(mark);
  for (; hasRequest; hasRequest = next()) builder.add(reader);
  const table = builder.finish();
  // Requests that are ahead were dropped above without a trace, so an overflow would be incomplete.
  if (ahead !== undefined || (dropped.length === 0 && reader.overflow.length === 0)) return table;
  const overflow = new Overflow(reader.overflow, floorOf(dedupTable));
  for (const request of dropped) {
    if (request.id.wallMs >= oldestMs) overflow.update(request.id, oldestMs, request);
    else overflow.floor = higherVersion(overflow.floor, request.id);
  }
  overflow.update(answered.id, answered.id.wallMs - openMs);
  return withOverflow(table, overflow.encode(oldestMs));
}

/**
 * An entry that says {@link NOT_KNOWN} for all requests up to this one. Its id belongs to no
 * request, because no writer has this id.
 */
function markAbove(forgotten: Version): AnsweredRequest {
  const id = { ...forgotten, writerHi: 0xffffffff, writerLo: 0xffffffff };
  return { id, result: NOT_KNOWN, version: id };
}
