// Point reads through iterators, which the store uses instead of LevelDB's `get` once it is large.
//
// LevelDB counts how often `get` searches a table file without finding the key, and compacts the
// file when the count is high. A heavy read load would therefore keep rewriting the store.
// Iterators mostly avoid this.

import type { Database } from '../level-database.js';
import { loadIteratorBinding, type IteratorOptions } from '../level-internals.js';
import { ITERATOR_BYTES, recordNativeGarbage } from '../native-garbage.js';
import { withSnapshot } from './native-iterator.js';
import type { ReadScheduler } from './read-scheduler.js';

/**
 * The binding sets this byte when an iterator reaches its end. These iterators read only once and
 * ignore the byte, so they all share it.
 */
const UNUSED_STATE = new Uint8Array(1);

/**
 * Reads each key with an iterator. ../../README.md compares this with `get`.
 *
 * - **The caller must verify each value.** An iterator silently skips a block that it cannot read,
 *   and may then find an older value. It would report the error at the end of its range, but
 *   getting there means stepping over every old version of the key.
 * - **The keys should exist.** From an absent key, an iterator steps over all deletion markers up
 *   to the next live key, regardless of its range.
 *
 * Each key has its own iterator, because `seek` reads the disk on the main thread. Each
 * iterator reads once and is then closed, so it needs none of the checks of `NativeIterator`.
 */
export function readByIterators(
  database: Database,
  scheduler: ReadScheduler,
  keys: readonly Uint8Array[],
): Promise<(Uint8Array | undefined)[]> {
  const binding = loadIteratorBinding();
  // All iterators are created up front from one snapshot, so that they see the same data.
  const iterators = withSnapshot(database, (snapshot) =>
    keys.map((key) =>
      binding.iterator_init(
        snapshot.database.handle,
        UNUSED_STATE,
        createOptions(key),
        snapshot.handle,
      ),
    ),
  );
  const reading = scheduler.runMany(keys.length, async (index) => {
    const iterator = iterators[index] as object;
    try {
      // Read at most one `[key, value]` entry, and take its value.
      const value = (await binding.iterator_nextv(iterator, 1))[0]?.[1] as Uint8Array | undefined;
      const keyBytes = (keys[index] as Uint8Array).length;
      // Until a full garbage collection, the binding retains the iterator, its two bounds (each a
      // copy of the key) and the value. Reporting that memory gets it collected in time.
      recordNativeGarbage(ITERATOR_BYTES + 2 * keyBytes + (value?.length ?? 0));
      return value;
    } finally {
      binding.iterator_close(iterator);
    }
  });
  return keepOpenDuring(database, reading);
}

function createOptions(key: Uint8Array): IteratorOptions {
  return {
    gte: key,
    lte: key,
    keys: false,
    // The unused key comes back as empty text, which needs no buffer.
    keyEncoding: 'utf8',
    valueEncoding: 'view',
    // A seek reads the next block of every level. In a level without keys nearby, many seeks land
    // on the same block, which may hold a large value. Cache it, so that it is decompressed only
    // once.
    fillCache: true,
  };
}

/** Makes `database.close` wait for `work`. */
function keepOpenDuring<T>(database: Database, work: Promise<T>): Promise<T> {
  const close = async (): Promise<void> => void (await Promise.allSettled([work]));
  const resource = { close, [Symbol.asyncDispose]: close };
  database.attachResource(resource);
  return work.finally(() => database.detachResource(resource));
}
