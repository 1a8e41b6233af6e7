import { isUtf8 } from 'node:buffer';
import { NO_BYTES } from '../../core/bytes.js';
import { compareKeys, keyAfter } from '../../core/scans/key-range.js';
import type { StoreCursor, StoreEntry, StoreRange, StoreView } from '../ports/store.js';
import type { Database } from './level-database.js';
import { storeErrorOf } from './level-error.js';
import { FIRST_KEY, LAST_KEY } from './level-parts.js';
import { leaveToCollector } from './native-garbage.js';

/** How many bytes a cursor reads ahead at once, however many entries are asked for. */
const CURSOR_READ_BYTES = 256 * 1024;
/** The binding reserves this much for each entry that is asked for, whether it exists or not. */
const SLOT_BYTES = 64;
/** Most ranges are short. So reads begin with at most this many entries, and then double. */
const FIRST_ENTRIES = 128;
/**
 * The binding keeps the last read until a garbage collection. If that read is larger than this,
 * `close` frees it by reading once more.
 */
const MAX_LEFT_BYTES = 8 * 1024;

const SHORT_KEY_BYTES = 64;

/** What a decoded text has in place of bytes that are not UTF-8. */
const REPLACEMENT = '\ufffd';

type LevelIterator = ReturnType<typeof iterate>;
/** An entry as LevelDB's binding returns it. `next` turns it into a {@link StoreEntry}. */
type GivenEntry = [key: Uint8Array | string, value: Uint8Array | string | undefined];

/**
 * Iterates over the database as it was when the cursor was made.
 *
 * Reading keys as bytes is slow: the binding allocates a buffer for each, which takes as long as
 * the rest of the entry. So keys are read as text and encoded here. Text cannot represent keys
 * that are not UTF-8. They show the replacement character, and from the first such key on, the
 * cursor uses a second iterator that reads bytes. If both must show one snapshot, that one is opened
 * in advance.
 */
export class LevelCursor implements StoreCursor {
  readonly #range: StoreRange;
  readonly #database: Database;
  readonly #ofBytes: LevelIterator | undefined;
  #iterator: LevelIterator;
  /** The last key that was returned. */
  #last: Uint8Array | undefined;
  /** Whether LevelDB has reported any read errors so far. True before the first read. */
  #isChecked = true;
  /** What the binding keeps: slots for the longest read, and the bytes of the last one. */
  #slots = 0;
  #lastBytes = 0;

  constructor(database: Database, range: StoreRange) {
    this.#database = database;
    this.#range = range;
    // The bounds have the same encoding as the keys.
    const isText = isUtf8(range.gte) && isUtf8(range.lt);
    [this.#ofBytes, this.#iterator] = withSnapshot(database, (snapshot) => {
      const needsTwo = isText && range.snapshot !== false;
      const ofBytes = needsTwo ? iterate(database, range, 'view', snapshot) : undefined;
      return [ofBytes, iterate(database, range, isText ? 'utf8' : 'view', snapshot)] as const;
    });
  }

  async next(count: number): Promise<readonly StoreEntry[]> {
    try {
      const asked = Math.min(count, Math.max(2 * this.#slots, FIRST_ENTRIES));
      const entries: GivenEntry[] = await this.#iterator.nextv(asked);
      this.#isChecked = entries.length === 0;
      // After the end the binding is not called, and keeps the last read.
      if (entries.length > 0 || this.#slots === 0) {
        this.#slots = Math.max(this.#slots, asked);
        this.#lastBytes = bytesOf(entries);
      }
      const converted = finishEntries(entries);
      if (converted > 0) this.#last = entries[converted - 1]?.[0] as Uint8Array;
      if (converted < entries.length) {
        entries.length = converted;
        await this.#continueAsBytes();
        if (converted === 0) return await this.next(count);
      }
      return entries as StoreEntry[];
    } catch (error) {
      this.#isChecked = true;
      this.#lastBytes = 0;
      throw storeErrorOf(error, 'a scan failed');
    }
  }

  async close(): Promise<void> {
    // The read that reports errors also frees the bytes of the last one.
    const readsAgain = !this.#isChecked || this.#lastBytes > MAX_LEFT_BYTES;
    try {
      if (readsAgain) await reportErrors(this.#iterator, this.#range.lt);
    } catch (error) {
      // After a range was read to its end, an error can only concern keys outside of it.
      if (!this.#isChecked) throw storeErrorOf(error, 'a scan failed');
    } finally {
      leaveToCollector(this.#slots * SLOT_BYTES + (readsAgain ? 0 : this.#lastBytes));
      this.#isChecked = true;
      this.#slots = this.#lastBytes = 0;
      await Promise.all([this.#iterator.close(), this.#ofBytes?.close()]);
    }
  }

  async #continueAsBytes(): Promise<void> {
    await reportErrors(this.#iterator, this.#range.lt);
    await this.#iterator.close();
    if (this.#ofBytes === undefined) {
      const rest = rangeAfter(this.#range, this.#last);
      this.#iterator = withSnapshot(this.#database, (snapshot) =>
        iterate(this.#database, rest, 'view', snapshot),
      );
      return;
    }
    this.#iterator = this.#ofBytes;
    if (this.#last === undefined) return;
    this.#iterator.seek(this.#last);
    await this.#iterator.nextv(1);
  }
}

/**
 * The database as it was when the view was made: one iterator, which the cursors of the view move
 * in turn. Once it has passed a damaged block, all further reads fail.
 */
export class LevelView implements StoreView {
  readonly #iterator: LevelIterator;
  #turn: Promise<unknown> = Promise.resolve();

  constructor(database: Database) {
    const all = { gte: FIRST_KEY, lt: LAST_KEY };
    this.#iterator = withSnapshot(database, (snapshot) => iterate(database, all, 'view', snapshot));
  }

  cursor({ gte, lt }: StoreRange): StoreCursor {
    let from = gte;
    const read = async (count: number): Promise<readonly StoreEntry[]> => {
      if (compareKeys(from, lt) >= 0) return [];
      this.#iterator.seek(from);
      const entries = (await this.#iterator.nextv(count)) as unknown[] as StoreEntry[];
      const last = entries.at(-1);
      if (last !== undefined) await reportErrors(this.#iterator, LAST_KEY);
      from = last === undefined ? lt : keyAfter(last[0]);
      return entries.filter(([key]) => compareKeys(key, lt) < 0);
    };
    return { next: (count) => this.#inTurn(() => read(count)), close: async () => {} };
  }

  close(): Promise<void> {
    return this.#inTurn(() => this.#iterator.close());
  }

  #inTurn<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#turn.then(work).catch((error: unknown) => {
      throw storeErrorOf(error, 'a scan failed');
    });
    this.#turn = done.catch(() => {});
    return done;
  }
}

type Snapshot = ReturnType<Database['snapshot']>;

/**
 * Lends `make` a snapshot to make iterators with, and releases it before returning, because an open
 * one leads to stale reads (snapshot-gate.ts). The iterators no longer need it: each keeps the
 * sequence number, and pins the memtables and tables that it reads.
 */
export function withSnapshot<T>(database: Database, make: (snapshot: Snapshot) => T): T {
  const snapshot = database.snapshot();
  // With these, abstract-level would refuse every step of an iterator whose snapshot is closed.
  snapshot.ref = snapshot.unref = () => {};
  try {
    return make(snapshot);
  } finally {
    void snapshot.close();
  }
}

/** The part of the range that a cursor has yet to read, after it has returned `last`. */
function rangeAfter(range: StoreRange, last: Uint8Array | undefined): StoreRange {
  if (last === undefined) return range;
  return range.reverse === true ? { ...range, lt: last } : { ...range, gte: keyAfter(last) };
}

function bytesOf(entries: readonly GivenEntry[]): number {
  let bytes = 0;
  for (const entry of entries) bytes += entry[0].length + (entry[1]?.length ?? 0);
  return bytes;
}

function iterate(
  database: Database,
  range: StoreRange,
  keyEncoding: 'utf8' | 'view',
  snapshot: Snapshot,
) {
  const { values = true } = range;
  return database.iterator<Uint8Array | string, Uint8Array | string>({
    gte: range.gte,
    lt: range.lt,
    reverse: range.reverse ?? false,
    values,
    highWaterMarkBytes: CURSOR_READ_BYTES,
    keyEncoding,
    // Without values the entries have empty ones. An empty text needs no buffer.
    valueEncoding: values ? 'view' : 'utf8',
    snapshot,
  });
}

/**
 * Makes LevelDB report read errors. It skips a block that it cannot read, and reports that only
 * when it reaches the end of the range. So this moves the iterator to the `end`. On the way
 * LevelDB reads its last block, and reports errors of that block as well.
 */
async function reportErrors(iterator: LevelIterator, end: Uint8Array): Promise<void> {
  iterator.seek(end);
  await iterator.nextv(1);
}

/** Makes {@link StoreEntry}s up to the first key that is not UTF-8, and returns their number. */
function finishEntries(entries: GivenEntry[]): number {
  for (let place = 0; place < entries.length; place++) {
    const entry = entries[place] as GivenEntry;
    const key = typeof entry[0] === 'string' ? encodeKey(entry[0]) : entry[0];
    if (key === undefined) return place;
    entry[0] = key;
    if (typeof entry[1] !== 'object') entry[1] = NO_BYTES;
  }
  return entries.length;
}

/** Undefined if the key may not be UTF-8. Short ASCII keys are copied here, without a native call. */
function encodeKey(text: string): Uint8Array | undefined {
  if (text.length <= SHORT_KEY_BYTES) {
    const key = Buffer.allocUnsafe(text.length);
    let bits = 0;
    for (let i = 0; i < text.length; i++) bits |= key[i] = text.charCodeAt(i);
    if (bits < 0x80) return key;
  }
  return text.includes(REPLACEMENT) ? undefined : Buffer.from(text);
}
