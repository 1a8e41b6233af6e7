// Looks up and records request results in a key's deduplication table, so that a retried
// LINEARIZABLE request gets its original result instead of taking effect twice. A request's id is a
// version: a timestamp plus the writer id of its client. dedup-table.ts has the encoding.

import { invariant } from '../invariant.js';
import {
  RESULT_CODES,
  floorOf,
  SERIAL_FLAG,
  MAX_DEDUP_ENTRIES,
  UNKNOWN_RESULT,
  DedupTableBuilder,
  DedupTableReader,
  withWriterTables,
  type DedupEntry,
} from './dedup-table.js';
import { WriterTables } from './writer-tables.js';
import { maxAcceptedWallMs } from '../clocks/hlc.js';
import { MAX_RETRY_AGE_MS, REPLICA_DRIFT_FACTOR } from '../limits.js';
import {
  compareVersions,
  haveSameWriter,
  higherVersion,
  type Version,
} from '../records/version.js';

// A table holds only a few requests. If an evicted request looked new, its retry would take effect
// twice. So the table's *floor* rises to the highest evicted id, and an unlisted id at or below the
// floor counts as forgotten. Evicted requests that may still be retried move to a small table for
// their writer (writer-tables.ts).
//
// For example, with a capacity of three, and ids that consist of a writer and a time:
//
//   event                        floor  listed     writer tables  a retry of a1 is
//   a1, b2 and b3 complete       0      a1 b2 b3                  found in the table
//   b4 completes                 a1     b2 b3 b4   a1             found in a's table
//   a5 says that a1 has ended    b2     b3 b4 a5   b2             forgotten
//
// Wrong clocks need extra care. A node whose clock is ahead can push the floor into the future.
// Every request from a correct clock (a *current* request) is then below the floor, and would count
// as forgotten. So the lookup ignores a future floor.
//
// Evicted current requests must still count as forgotten. A *placeholder* takes over that job: a
// dummy entry with an unknown result, just above the highest evicted current request. For example,
// the time is 10, the floor is 99, and a7 is evicted. The entry at 7 makes a retry of a7 count as
// forgotten, while a8 still counts as new.

/** The result of looking up a request. */
export type DedupLookup =
  | { readonly kind: 'recorded'; readonly result: number; readonly version: Version }
  /**
   * The request never completed: it is not listed, and is above all evicted requests of its writer.
   */
  | { readonly kind: 'new' }
  /** The request may have completed and been evicted from the table, so it must not be applied. */
  | { readonly kind: 'forgotten' };

/**
 * Describes a floor that is in the future. This happens when a node with a wrong clock has written
 * the key. Every new request is then below the floor, and would be rejected as forgotten.
 */
export interface FutureFloor {
  /**
   * The highest future request id, whether evicted or listed. It only rises, and only when a node
   * with a wrong clock writes the key again.
   */
  readonly highest: Version;
  /**
   * Requests above this wall time are in the future. Those up to it may come from a correct clock.
   */
  readonly thresholdMs: number;
  /** The number of listed requests that are in the future. */
  readonly listedCount: number;
}

/** Returns undefined unless the table's floor is in the future for a clock that shows `nowMs`. */
export function findFutureFloor(
  dedupTable: Uint8Array,
  nowMs: number,
  maxDriftMs: number,
): FutureFloor | undefined {
  let highest = floorOf(dedupTable);
  if (highest.wallMs <= maxAcceptedWallMs(nowMs, maxDriftMs)) return undefined;
  // Replicas accept timestamps up to this far ahead of their clocks.
  const thresholdMs = nowMs + REPLICA_DRIFT_FACTOR * maxDriftMs;
  let listedCount = 0;
  for (const reader = new DedupTableReader(dedupTable); reader.next();) {
    if (reader.id.wallMs <= thresholdMs) continue;
    listedCount += 1;
    if (compareVersions(reader.id, highest) > 0) highest = { ...reader.id };
  }
  return { highest, thresholdMs, listedCount };
}

/**
 * Looks up a request: first among the listed requests, then against the floor, and last in its
 * writer's table.
 *
 * A client's next serial request (`isSerial`) proves that its previous one has ended, and replaces
 * it in the table.
 *
 * Pass `futureFloor` if the floor is in the future. The floor is then ignored.
 */
export function lookUpRequest(
  dedupTable: Uint8Array,
  id: Version,
  isSerial = false,
  futureFloor?: FutureFloor,
): DedupLookup {
  const reader = new DedupTableReader(dedupTable);
  let isForgotten = false;
  while (reader.next()) {
    const order = compareVersions(reader.id, id);
    if (order === 0) {
      return {
        kind: 'recorded',
        result: reader.result & ~SERIAL_FLAG,
        version: { ...reader.version },
      };
    }
    if (order < 0) continue;
    // This entry is newer than `id`. A later serial request of the same client would have replaced
    // the entry for `id`.
    if (isSerial && isSerialOfWriter(reader, id)) isForgotten = true;
    // A placeholder makes all unlisted requests below it count as forgotten.
    const isCurrent = futureFloor !== undefined && reader.id.wallMs <= futureFloor.thresholdMs;
    if (isCurrent && reader.result === UNKNOWN_RESULT) isForgotten = true;
  }
  if (isForgotten) return { kind: 'forgotten' };
  const floor = floorOf(dedupTable);
  if (futureFloor !== undefined || compareVersions(id, floor) > 0) return { kind: 'new' };
  // The id is at or below the floor, so only the writer tables can tell whether it was evicted.
  const writerTables = new WriterTables(reader.encodedWriterTables, floor);
  const writerTable = writerTables.findTable(id);
  const writerLookup: DedupLookup =
    writerTable === undefined ? { kind: 'new' } : lookUpRequest(writerTable, id, isSerial);
  const mayBeEvicted = writerLookup.kind === 'new' && compareVersions(id, writerTables.floor) <= 0;
  return mayBeEvicted ? { kind: 'forgotten' } : writerLookup;
}

/** Whether a request stamped after `id`, and no later than `untilMs`, has changed the key. */
export function hasChangedAfter(dedupTable: Uint8Array, id: Version, untilMs: number): boolean {
  for (const reader = new DedupTableReader(dedupTable); reader.next();) {
    if (reader.id.wallMs > untilMs || compareVersions(reader.id, id) <= 0) continue;
    const code = reader.result & ~SERIAL_FLAG;
    if (code === RESULT_CODES.applied || code === RESULT_CODES.added) return true;
  }
  return false;
}

/** Whether the listed request is a serial one of the client that sent request `id`. */
function isSerialOfWriter(entry: DedupEntry, id: Version): boolean {
  return (entry.result & SERIAL_FLAG) !== 0 && haveSameWriter(entry.id, id);
}

/**
 * Adds a request that the table does not list yet, and returns the new table.
 *
 * `maxDriftMs` is how far a healthy clock may be from the median.
 *
 * `openMs` tells which of the client's requests have ended, so that its writer table can drop them.
 * If this request has time 10, and the client's oldest request in flight for the key has time 7,
 * `openMs` is 3.
 */
export function recordRequest(
  dedupTable: Uint8Array,
  completed: DedupEntry,
  nowMs: number,
  maxDriftMs = 0,
  openMs = 0,
): Uint8Array {
  const update = new TableUpdate(dedupTable, nowMs, maxDriftMs);
  update.evictOldest();
  const newTable = update.insert(completed);
  return update.moveEvictedToWriterTables(newTable, completed.id, openMs);
}

/**
 * One pass over a table, from its oldest request to its newest. Call `evictOldest`, `insert` and
 * `moveEvictedToWriterTables` in that order: they share a reader, and each continues where the
 * previous one stopped.
 */
class TableUpdate {
  readonly #reader: DedupTableReader;
  readonly #futureFloor: FutureFloor | undefined;
  /** Requests before this wall time can no longer be retried. */
  readonly #oldestRetryableMs: number;
  /**
   * Requests after this wall time are in the future. They are evicted to make space for current
   * ones.
   */
  readonly #futureThresholdMs: number;
  readonly #evicted: DedupEntry[] = [];
  #floor: Version;
  /**
   * The highest evicted id of a current request, if the floor may be in the future. `insert` adds a
   * placeholder for it.
   */
  #placeholderId: Version | undefined;
  /** Whether the reader is positioned at a request. */
  #hasRequest = false;

  constructor(
    private readonly table: Uint8Array,
    private readonly nowMs: number,
    private readonly maxDriftMs: number,
  ) {
    this.#reader = new DedupTableReader(table);
    this.#futureFloor = findFutureFloor(table, nowMs, maxDriftMs);
    this.#oldestRetryableMs = nowMs - MAX_RETRY_AGE_MS;
    this.#futureThresholdMs = this.#futureFloor?.thresholdMs ?? Infinity;
    this.#floor = this.#futureFloor?.highest ?? floorOf(table);
    this.#advance();
  }

  /**
   * Evicts requests that are too old to be retried, and then the oldest ones until there is space.
   */
  evictOldest(): void {
    const reader = this.#reader;
    for (; this.#hasRequest; this.#advance()) {
      // The new table needs space for the completed request, and for the placeholder if there is
      // one. Future requests need no space, because `#advance` drops them.
      const newEntryCount = this.#placeholderId === undefined ? 1 : 2;
      const futureCount = this.#futureFloor?.listedCount ?? 0;
      // `remaining` excludes the request at which the reader is, which is why this is `<`.
      const hasCapacity = reader.remaining - futureCount + newEntryCount < MAX_DEDUP_ENTRIES;
      if (hasCapacity && reader.id.wallMs >= this.#oldestRetryableMs) return;
      const { result } = reader;
      const id = { ...reader.id };
      // An old placeholder is not a request, so it does not move to a writer table.
      if (result !== UNKNOWN_RESULT)
        this.#evicted.push({ id, result, version: { ...reader.version } });
      this.#raiseFloor(id);
    }
  }

  /**
   * Makes an evicted id count as forgotten. Of the id and the old floor, the higher becomes the
   * floor. If lookups may ignore that floor as being in the future, the lower one needs the
   * placeholder.
   */
  #raiseFloor(id: Version): void {
    const isHigher = compareVersions(id, this.#floor) > 0;
    const lower = isHigher ? this.#floor : id;
    if (isHigher) this.#floor = id;
    // Clocks can differ by 2 * maxDriftMs. A floor that is in the past for n1 may thus be in the
    // future for n2. n2 then needs the placeholder, so n1 must write it.
    const mayBeInFuture = this.#floor.wallMs > this.nowMs - 2 * this.maxDriftMs;
    const isCurrent =
      lower.wallMs >= this.#oldestRetryableMs && lower.wallMs <= this.#futureThresholdMs;
    if (mayBeInFuture && isCurrent) this.#placeholderId = lower;
  }

  /**
   * Builds the table from the remaining requests, with `completed` and the placeholder in id order.
   * A serial request replaces the previous serial request of the same client.
   */
  insert(completed: DedupEntry): Uint8Array {
    const reader = this.#reader;
    const builder = new DedupTableBuilder(this.#floor);
    const placeholder = this.#placeholderId && createPlaceholder(this.#placeholderId);
    const isPlaceholderFirst =
      placeholder !== undefined && compareVersions(placeholder.id, completed.id) < 0;
    if (isPlaceholderFirst) builder.add(placeholder);
    const isSerial = (completed.result & SERIAL_FLAG) !== 0;
    for (; this.#hasRequest && compareVersions(reader.id, completed.id) < 0; this.#advance()) {
      if (!isSerial || !isSerialOfWriter(reader, completed.id)) builder.add(reader);
    }
    builder.add(completed);
    if (placeholder !== undefined && !isPlaceholderFirst) builder.add(placeholder);
    for (; this.#hasRequest; this.#advance()) builder.add(reader);
    return builder.finish();
  }

  /**
   * Moves evicted requests that may still be retried to their writers' tables, and returns `table`
   * with those tables. `id` is the completed request. Its client's requests that are more than
   * `openMs` older have ended, and are dropped.
   */
  moveEvictedToWriterTables(table: Uint8Array, id: Version, openMs: number): Uint8Array {
    const stored = this.#reader.encodedWriterTables;
    // Future requests were dropped without being added to `#evicted`. Writer tables would lack
    // them, and their retries would look new. So write none.
    if (this.#futureFloor !== undefined) return table;
    if (this.#evicted.length === 0 && stored.length === 0) return table;
    const oldestMs = this.#oldestRetryableMs;
    const writerTables = new WriterTables(stored, floorOf(this.table));
    for (const request of this.#evicted) {
      invariant(compareVersions(request.id, this.#floor) <= 0, 'a dropped request would look new');
      if (request.id.wallMs >= oldestMs) writerTables.update(request.id, oldestMs, request);
      else writerTables.floor = higherVersion(writerTables.floor, request.id);
    }
    // With no request to add, `update` only evicts this client's requests from before that time.
    writerTables.update(id, id.wallMs - openMs);
    return withWriterTables(table, writerTables.encode(oldestMs));
  }

  /** Moves to the next request. Future requests come last, and stopping at them drops them. */
  #advance(): void {
    this.#hasRequest = this.#reader.next() && this.#reader.id.wallMs <= this.#futureThresholdMs;
  }
}

/**
 * Creates a placeholder, which makes all unlisted requests up to `forgotten` count as forgotten. It
 * has the highest possible writer id, which no client uses, so it sorts just above `forgotten`.
 */
function createPlaceholder(forgotten: Version): DedupEntry {
  const id = { ...forgotten, writerHi: 0xffffffff, writerLo: 0xffffffff };
  return { id, result: UNKNOWN_RESULT, version: id };
}
