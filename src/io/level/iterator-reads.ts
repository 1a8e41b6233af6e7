import { withSnapshot } from './level-cursor.js';
import type { Database } from './level-database.js';
import { leaveToCollector } from './native-garbage.js';

/** Each key is a job for LevelDB's four threads, and a commit waits behind the jobs before it. */
const KEYS_AT_ONCE = 32;
/** About what the binding keeps of a closed iterator, besides its bounds and its value. */
const ITERATOR_BYTES = 512;
/** Passes the bounds on as bytes. The unused key comes back as text, which needs no buffer. */
const NO_KEYS = { format: 'utf8', encode: same, decode: same } as const;

/**
 * Reads keys without making LevelDB rewrite the store.
 *
 * A `get` is charged to the first table whose range has the key, unless it ends there. After one
 * charge for each 16 KiB, LevelDB merges that table into the next level. So beside gets, every new
 * table soon sinks to the last level, and rewrites the whole store on its way. An iterator is
 * charged only once for each MiB that it reads.
 *
 * The price is about four times the CPU, and a block from each level, as iterators use no Bloom
 * filter. Like a scan, an iterator also walks over the deleted entries behind its key, until LevelDB
 * has dropped them. Each key has its own iterator, because `seek` reads the disk on the main thread.
 */
export async function readByIterators(
  database: Database,
  keys: readonly Uint8Array[],
): Promise<(Uint8Array | undefined)[]> {
  const iterators = withSnapshot(database, (snapshot) =>
    keys.map((key) =>
      database.iterator<Uint8Array, Uint8Array>({
        gte: key,
        lte: key,
        keys: false,
        keyEncoding: NO_KEYS as never,
        highWaterMarkBytes: 2 ** 31,
        snapshot,
      }),
    ),
  );
  const values: (Uint8Array | undefined)[] = [];
  try {
    while (values.length < keys.length) {
      const some = iterators.slice(values.length, values.length + KEYS_AT_ONCE);
      // An iterator skips a block that it cannot read, and may then find an older value. It reports
      // that only at the end of its range, so it is asked for one entry more than there can be.
      for (const [entry] of await Promise.all(some.map((iterator) => iterator.nextv(2)))) {
        void iterators[values.length]?.close();
        const keyBytes = (keys[values.length] as Uint8Array).length;
        leaveToCollector(ITERATOR_BYTES + 2 * keyBytes + (entry?.[1].length ?? 0));
        values.push(entry?.[1]);
      }
    }
  } finally {
    for (const iterator of iterators.slice(values.length)) void iterator.close();
  }
  return values;
}

function same(key: Uint8Array): Uint8Array {
  return key;
}
