// Range scans and point-in-time views of the LevelDB store, built on the iterators of the native
// binding (classic-level).

import { Buffer, isUtf8 } from 'node:buffer';
import { NO_BYTES } from '../../../core/bytes.js';
import { compareKeys, keyAfter } from '../../../core/scans/key-range.js';
import type { StoreCursor, StoreEntry, StoreRange, StoreView } from '../../ports/store.js';
import type { Database } from '../level-database.js';
import { toStoreError } from '../level-error.js';
import type { RawEntry } from '../level-internals.js';
import { FIRST_KEY, LAST_KEY } from '../files/table-listing.js';
import { ITERATOR_BYTES, recordNativeGarbage } from '../native-garbage.js';
import { NativeIterator, withSnapshot, type NativeSnapshot } from './native-iterator.js';

/** The maximum number of bytes that a cursor reads at once, however many entries are requested. */
const CURSOR_READ_BYTES = 256 * 1024;
/** The binding allocates this much for each requested entry, whether or not it exists. */
const BYTES_PER_REQUESTED_ENTRY = 64;
/**
 * Most ranges are short, so the first read requests at most this many entries. Each further read
 * may request `READ_GROWTH` times as many.
 */
const FIRST_READ_ENTRIES = 32;
const READ_GROWTH = 4;
/**
 * The binding retains the data of the last read until a garbage collection. If that data is larger
 * than this, `close` frees it by reading once more.
 */
const MAX_RETAINED_BYTES = 8 * 1024;

/** Keys up to this length are converted to bytes in JavaScript. See `encodeKey`. */
const SHORT_KEY_BYTES = 64;

/** The character that replaces invalid UTF-8 in decoded text. */
const REPLACEMENT_CHARACTER = '\ufffd';

/** Runs reads of an iterator, when a thread is free for them. */
export type RunRead = <T>(read: () => Promise<T>) => Promise<T>;

/**
 * Iterates over the database as it was when the cursor was created.
 *
 * Reading keys as bytes is slow: the binding allocates a buffer for each key, which takes as long
 * as reading the rest of the entry. The cursor avoids that where it can:
 *
 * 1. `next` reads keys as text (encoding 'utf8'), and `convertEntries` turns them into bytes.
 * 2. A key that is not valid UTF-8 comes back with a replacement character, so its bytes are lost.
 * 3. `#continueAsBytes` then switches to a second iterator (encoding 'view'), from that key on.
 *
 * The second iterator must see the same data as the first, so the constructor opens both. With
 * `range.snapshot: false`, the caller accepts later commits, and it is opened on demand.
 */
export class LevelCursor implements StoreCursor {
  readonly #range: StoreRange;
  readonly #database: Database;
  /** The second iterator, if it was opened in advance. */
  readonly #byteIterator: NativeIterator | undefined;
  #iterator: NativeIterator;
  /** The last key that was returned. */
  #lastKey: Uint8Array | undefined;
  /**
   * Whether all read errors so far have been reported. LevelDB silently skips an unreadable block,
   * and reports the error only when the iterator reaches the end of its range.
   */
  #areErrorsChecked = true;
  /** The most entries that one read has requested. The binding retains memory for each. */
  #maxReadEntries = 0;
  /** The size of the last read, whose data the binding retains. */
  #lastReadBytes = 0;

  constructor(
    database: Database,
    range: StoreRange,
    private readonly runRead: RunRead,
  ) {
    this.#database = database;
    this.#range = range;
    // Binary bounds suggest binary keys.
    const isText = isUtf8(range.gte) && isUtf8(range.lt);
    [this.#byteIterator, this.#iterator] = withSnapshot(database, (snapshot) => {
      const needsByteIterator = isText && range.snapshot !== false;
      const byteIterator = needsByteIterator ? createIterator(snapshot, range, 'view') : undefined;
      return [byteIterator, createIterator(snapshot, range, isText ? 'utf8' : 'view')] as const;
    });
  }

  async next(count: number): Promise<readonly StoreEntry[]> {
    if (this.#iterator.hasEnded) return [];
    try {
      const requested = Math.min(
        count,
        Math.max(READ_GROWTH * this.#maxReadEntries, FIRST_READ_ENTRIES),
      );
      const entries = await this.runRead(() => this.#iterator.nextv(requested));
      this.#areErrorsChecked = entries.length === 0 || this.#iterator.hasEnded;
      this.#maxReadEntries = Math.max(this.#maxReadEntries, requested);
      this.#lastReadBytes = sumEntryBytes(entries);
      const converted = convertEntries(entries);
      if (converted > 0) this.#lastKey = entries[converted - 1]?.[0] as Uint8Array;
      // A key is not valid UTF-8. Return the entries before it, and read the rest again as bytes.
      if (converted < entries.length) {
        entries.length = converted;
        await this.runRead(() => this.#continueAsBytes());
        if (converted === 0) return await this.next(count);
      }
      return entries as StoreEntry[];
    } catch (error) {
      this.#areErrorsChecked = true;
      this.#lastReadBytes = 0;
      throw toStoreError(error, 'a scan failed');
    }
  }

  async close(): Promise<void> {
    try {
      if (!this.#areErrorsChecked || this.#lastReadBytes > MAX_RETAINED_BYTES)
        await this.runRead(() => this.#endIterator());
    } catch (error) {
      // If the range was already checked, the extra read only freed memory.
      if (!this.#areErrorsChecked) throw toStoreError(error, 'a scan failed');
    } finally {
      // Only a full garbage collection frees the binding's memory. Report the amount, so that a
      // collection is triggered in time.
      recordNativeGarbage(
        ITERATOR_BYTES + this.#maxReadEntries * BYTES_PER_REQUESTED_ENTRY + this.#lastReadBytes,
      );
      this.#areErrorsChecked = true;
      this.#maxReadEntries = this.#lastReadBytes = 0;
      await this.#iterator.close();
      if (this.#byteIterator !== undefined) await this.#byteIterator.close();
    }
  }

  /** Throws any pending read error, and frees the data of the last read unless it is small. */
  async #endIterator(): Promise<void> {
    const hadEnded = !(await abortIterator(this.#iterator));
    if (hadEnded) {
      if (this.#lastReadBytes <= MAX_RETAINED_BYTES) return;
      // After the end of the range, only a seek lets another read reach the binding.
      this.#iterator.seek(this.#lastKey ?? this.#range.gte);
      await abortIterator(this.#iterator);
    }
    this.#lastReadBytes = 0;
  }

  /** Switches to an iterator that reads keys as bytes, positioned after the last returned key. */
  async #continueAsBytes(): Promise<void> {
    await this.#endIterator();
    await this.#iterator.close();
    if (this.#byteIterator === undefined) {
      const rest = rangeAfter(this.#range, this.#lastKey);
      this.#iterator = withSnapshot(this.#database, (snapshot) =>
        createIterator(snapshot, rest, 'view'),
      );
      return;
    }
    this.#iterator = this.#byteIterator;
    if (this.#lastKey === undefined) return;
    // Step over the last key, which has already been returned.
    this.#iterator.seek(this.#lastKey);
    await this.#iterator.nextv(1);
  }
}

/**
 * A view of the database as it was when the view was created. All of its cursors share one
 * iterator, so their reads run one at a time. Once that iterator has passed a damaged block, all
 * further reads fail.
 *
 * Its cursors may read only below the key `end`, which must not exist.
 */
export class LevelView implements StoreView {
  readonly #iterator: NativeIterator;
  #queue: Promise<unknown> = Promise.resolve();

  constructor(
    database: Database,
    private readonly runRead: RunRead = (read) => read(),
    private readonly end: Uint8Array = LAST_KEY,
  ) {
    // `checkReadErrors` seeks to `end`, so the range includes it. A seek outside the range would
    // walk back from the end of the store.
    const all = { gte: FIRST_KEY, lt: keyAfter(end) };
    this.#iterator = withSnapshot(database, (snapshot) => createIterator(snapshot, all, 'view'));
  }

  cursor({ gte, lt }: StoreRange): StoreCursor {
    let from = gte;
    const read = async (count: number): Promise<readonly StoreEntry[]> => {
      if (compareKeys(from, lt) >= 0) return [];
      this.#iterator.seek(from);
      const entries = (await this.#iterator.nextv(count)) as StoreEntry[];
      const last = entries.at(-1);
      if (last !== undefined) await checkReadErrors(this.#iterator, this.end);
      from = last === undefined ? lt : keyAfter(last[0]);
      return entries.filter(([key]) => compareKeys(key, lt) < 0);
    };
    return {
      next: (count) => this.#enqueue(() => this.runRead(() => read(count))),
      close: async () => {},
    };
  }

  close(): Promise<void> {
    return this.#enqueue(() => this.#iterator.close());
  }

  #enqueue<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#queue.then(work).catch((error: unknown) => {
      throw toStoreError(error, 'a scan failed');
    });
    this.#queue = done.catch(() => {});
    return done;
  }
}

/** Returns the part of the range that a cursor has yet to read after it has returned `last`. */
function rangeAfter(range: StoreRange, last: Uint8Array | undefined): StoreRange {
  if (last === undefined) return range;
  return range.reverse === true ? { ...range, lt: last } : { ...range, gte: keyAfter(last) };
}

function sumEntryBytes(entries: readonly RawEntry[]): number {
  let bytes = 0;
  for (const entry of entries) bytes += entry[0].length + entry[1].length;
  return bytes;
}

function createIterator(
  snapshot: NativeSnapshot,
  range: StoreRange,
  keyEncoding: 'utf8' | 'view',
): NativeIterator {
  const { values = true } = range;
  return new NativeIterator(snapshot, {
    gte: range.gte,
    lt: range.lt,
    reverse: range.reverse ?? false,
    values,
    highWaterMarkBytes: CURSOR_READ_BYTES,
    keyEncoding,
    // If values are not requested, they come back empty. Empty text needs no buffer.
    valueEncoding: values ? 'view' : 'utf8',
  });
}

/**
 * Makes LevelDB throw any pending read error. LevelDB skips a block that it cannot read, and
 * reports the error only at the end of the range, so this moves the iterator to `end`. That also
 * reads up to the next live key, on the main thread, and reports those errors too.
 */
async function checkReadErrors(iterator: NativeIterator, end: Uint8Array): Promise<void> {
  iterator.seek(end);
  // The range has no key from `end` on, so the seek can stop at one only if a read has failed.
  if ((await iterator.nextv(1)).length > 0) throw new Error('a table was briefly unreadable');
}

/**
 * Aborts the iterator and reads once more, which throws any pending read error and frees the data
 * of the last read. Returns false if the iterator had already reached the end of its range. It had
 * then reported its errors, but the data is not freed.
 */
async function abortIterator(iterator: NativeIterator): Promise<boolean> {
  iterator.abort();
  try {
    await iterator.nextv(1);
    return false;
  } catch (error) {
    if ((error as { code?: unknown }).code !== 'LEVEL_ABORTED') throw error;
    return true;
  }
}

/**
 * Converts entries to {@link StoreEntry} in place, stopping at the first key that may not be UTF-8.
 * Returns how many were converted.
 */
function convertEntries(entries: RawEntry[]): number {
  for (let index = 0; index < entries.length; index++) {
    const entry = entries[index] as RawEntry;
    const key = typeof entry[0] === 'string' ? encodeKey(entry[0]) : entry[0];
    if (key === undefined) return index;
    entry[0] = key;
    // If values were not requested, each is empty text.
    if (typeof entry[1] === 'string') entry[1] = NO_BYTES;
  }
  return entries.length;
}

/**
 * Encodes a key, or returns undefined if its stored bytes may not be UTF-8. Short ASCII keys are
 * copied in JavaScript, which avoids a native call.
 */
function encodeKey(text: string): Uint8Array | undefined {
  if (text.length <= SHORT_KEY_BYTES) {
    const key = Buffer.allocUnsafe(text.length);
    let bits = 0;
    // Copy each character, and OR them all together: the result is below 0x80 only if all are
    // ASCII.
    for (let i = 0; i < text.length; i++) {
      const code = text.charCodeAt(i);
      key[i] = code;
      bits |= code;
    }
    if (bits < 0x80) return key;
  }
  return text.includes(REPLACEMENT_CHARACTER) ? undefined : Buffer.from(text);
}
