// Point reads through iterators, which the store uses instead of LevelDB's `get` once it is large.
//
// LevelDB counts how often `get` searches a table file without finding the key, and compacts the
// file when the count is high. A heavy read load would therefore keep rewriting the store.
// Iterators mostly avoid this.

import { withSnapshot } from './level-cursor.js';
import type { Database } from '../level-database.js';
import { recordNativeGarbage } from '../native-garbage.js';
import type { ReadScheduler } from './read-scheduler.js';

/**
 * Roughly how much memory the binding retains for a closed iterator, excluding its bounds and
 * value.
 */
const ITERATOR_BYTES = 512;
/**
 * A key encoding that passes the bounds through as bytes. The unused result key comes back as text,
 * which avoids allocating a buffer.
 */
const BOUNDS_ONLY_ENCODING = { format: 'utf8', encode: identity, decode: identity } as const;

/**
 * Reads each key with an iterator. ../../README.md compares this with `get`.
 *
 * - **The caller must verify each value.** An iterator silently skips a block that it cannot read,
 *   and may then find an older value. It would report the error at the end of its range, but
 *   getting there means stepping over every old version of the key.
 * - **The keys should exist.** From an absent key, an iterator steps over all deletion markers up
 *   to the next live key, regardless of its range.
 *
 * Each key has its own iterator, because `seek` reads the disk on the main thread.
 */
export function readByIterators(
  database: Database,
  scheduler: ReadScheduler,
  keys: readonly Uint8Array[],
): Promise<(Uint8Array | undefined)[]> {
  // All iterators are created up front from one snapshot, so that they see the same data.
  const iterators = withSnapshot(database, (snapshot) =>
    keys.map((key) =>
      database.iterator<Uint8Array, Uint8Array>({
        gte: key,
        lte: key,
        keys: false,
        keyEncoding: BOUNDS_ONLY_ENCODING as never,
        // A seek reads the next block of every level. In a level without keys nearby, many seeks
        // land on the same block, which may hold a large value. Cache it, so that it is
        // decompressed only once.
        fillCache: true,
        snapshot,
      }),
    ),
  );
  return scheduler.runMany(keys.length, async (index) => {
    const iterator = iterators[index] as (typeof iterators)[number];
    try {
      const value = (await iterator.nextv(1))[0]?.[1];
      const keyBytes = (keys[index] as Uint8Array).length;
      recordNativeGarbage(ITERATOR_BYTES + 2 * keyBytes + (value?.length ?? 0));
      return value;
    } finally {
      void iterator.close();
    }
  });
}

function identity(key: Uint8Array): Uint8Array {
  return key;
}
