import * as fc from 'fast-check';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { compareKeys } from '../../../src/core/scans/key-range.js';
import {
  StoreError,
  type Store,
  type StoreEntry,
  type StoreRange,
} from '../../../src/io/ports/store.js';
import { expectFailedAssertion } from '../../support/assertions.js';

/** A range that contains all keys of this suite. */
const ALL = { gte: Buffer.alloc(0), lt: Buffer.alloc(8, 0xff) };

/** The contract of the store port. `open` returns a new, empty store each time. */
export function describeStore(name: string, open: () => Promise<Store>): void {
  describe(name, () => {
    let store: Store;

    beforeEach(async () => {
      store = await open();
    });

    afterEach(async () => {
      await store.close();
    });

    const put = (...keys: string[]) => {
      const batch = store.batch();
      for (const key of keys) batch.put(bytes(key), bytes(`value of ${key}`));
      return batch.commit({ sync: true });
    };

    const scan = async (range: StoreRange, count = 3) => {
      const cursor = store.cursor(range);
      const entries: StoreEntry[] = [];
      try {
        for (;;) {
          const some = await cursor.next(count);
          if (some.length === 0) return entries;
          expect(some.length).toBeLessThanOrEqual(count);
          entries.push(...some);
        }
      } finally {
        await cursor.close();
      }
    };

    const keysOf = async (range: StoreRange) => (await scan(range)).map(([key]) => text(key));

    test('returns the value that was put, and undefined for any other key', async () => {
      await put('a');
      expect(text(await store.get(bytes('a')))).toBe('value of a');
      expect(await store.get(bytes('b'))).toBeUndefined();
    });

    test('replaces a value at a later put, and removes the key at a delete', async () => {
      await put('a', 'b');
      await store.batch().put(bytes('a'), bytes('new')).del(bytes('b')).commit({ sync: true });
      expect(text(await store.get(bytes('a')))).toBe('new');
      expect(await store.get(bytes('b'))).toBeUndefined();
    });

    test('answers getMany in the order of the keys, including repeated and absent ones', async () => {
      await put('a', 'b');
      const values = await store.getMany(['b', 'none', 'a', 'b'].map(bytes));
      expect(values.map((value) => value && text(value))).toEqual([
        'value of b',
        undefined,
        'value of a',
        'value of b',
      ]);
      expect(await store.getMany([])).toEqual([]);
    });

    test('returns the stored values from getMany, whether the expected prefixes are right, wrong or missing', async () => {
      await put('a', 'b', 'c', 'deleted');
      await store
        .batch()
        .put(bytes('b'), bytes('new'))
        .del(bytes('deleted'))
        .commit({ sync: true });
      const stored: Record<string, string> = { a: 'value of a', b: 'new', c: 'value of c' };
      const known = fc.constantFrom('a', 'b', 'c', 'deleted', 'none');
      const prefixes = fc.dictionary(known, fc.constantFrom('value', 'new').map(bytes));
      await fc.assert(
        fc.asyncProperty(fc.array(known), prefixes, async (names, expected) => {
          const values = await store.getMany(names.map(bytes), (key) => expected[`${text(key)}`]);
          expect(values.map((value) => value && text(value))).toEqual(
            names.map((key) => stored[key]),
          );
        }),
        { seed: 1 },
      );
    });

    test('applies the last change of a key within a batch', async () => {
      await store
        .batch()
        .put(bytes('a'), bytes('1'))
        .del(bytes('a'))
        .put(bytes('a'), bytes('2'))
        .put(bytes('b'), bytes('1'))
        .del(bytes('b'))
        .commit({ sync: false });
      expect(await keysOf(ALL)).toEqual(['a']);
      expect(text(await store.get(bytes('a')))).toBe('2');
    });

    test('shows no change of a batch before its commit, or after it is discarded', async () => {
      const batch = store.batch().put(bytes('a'), bytes('1')).del(bytes('b'));
      expect(batch.length).toBe(2);
      expect(await store.get(bytes('a'))).toBeUndefined();
      await batch.discard();
      expect(await keysOf(ALL)).toEqual([]);
    });

    test('commits an empty batch', async () => {
      const batch = store.batch();
      expect(batch.length).toBe(0);
      await batch.commit({ sync: true });
      expect(await keysOf(ALL)).toEqual([]);
    });

    test('is not affected if the caller changes its buffers after a commit or a read', async () => {
      const key = bytes('a');
      const value = bytes('1');
      await store.batch().put(key, value).commit({ sync: true });
      key.fill(0);
      value.fill(0);
      const read = await store.get(bytes('a'));
      expect(text(read)).toBe('1');
      read?.fill(0);
      expect(text(await store.get(bytes('a')))).toBe('1');
    });

    test('includes the lower bound of a range and excludes the upper bound, in both directions', async () => {
      await put('a', 'b', 'ba', 'c', 'd');
      const range = { gte: bytes('b'), lt: bytes('d') };
      expect(await keysOf(range)).toEqual(['b', 'ba', 'c']);
      expect(await keysOf({ ...range, reverse: true })).toEqual(['c', 'ba', 'b']);
      expect(await keysOf({ gte: bytes('bb'), lt: bytes('bz') })).toEqual([]);
      expect(await keysOf({ gte: bytes('d'), lt: bytes('b') })).toEqual([]);
    });

    test('returns empty values from a cursor that asks for keys only', async () => {
      await put('a', 'b');
      const entries = await scan({ ...ALL, values: false });
      expect(entries.map(([key]) => text(key))).toEqual(['a', 'b']);
      expect(entries.every(([, value]) => value.length === 0)).toBe(true);
    });

    test('shows a cursor the data as of its creation, whatever is committed afterwards', async () => {
      await put('a', 'b', 'c');
      const cursor = store.cursor(ALL);
      await store
        .batch()
        .del(bytes('b'))
        .put(bytes('c'), bytes('new'))
        .put(bytes('d'), bytes('new'))
        .commit({ sync: true });
      const entries: StoreEntry[] = [];
      for (let some = await cursor.next(2); some.length > 0; some = await cursor.next(2)) {
        entries.push(...some);
      }
      await cursor.close();
      expect(entries.map(([key, value]) => [text(key), text(value)])).toEqual(
        ['a', 'b', 'c'].map((key) => [key, `value of ${key}`]),
      );
      expect(await keysOf(ALL)).toEqual(['a', 'c', 'd']);
    });

    test('returns each key once, from one snapshot, if some keys are not valid UTF-8', async () => {
      // In hex. The LevelDB cursor reads keys as text until it meets invalid UTF-8 (6180, eda080,
      // ff) or the replacement character (efbfbd), and then switches to a second iterator.
      const keys = ['61', '6180', '62', '62efbfbd', '63', 'c3a9', 'eda080', 'f0908080', 'ff'];
      const first = store.batch();
      for (const key of keys) first.put(Buffer.from(key, 'hex'), bytes('old'));
      await first.commit({ sync: true });
      for (const count of [1, 2, 100]) {
        for (const reverse of [false, true]) {
          const cursor = store.cursor({ gte: bytes('a'), lt: Buffer.from('ffff', 'hex'), reverse });
          await store.batch().put(Buffer.from('ff00', 'hex'), bytes('new')).commit({ sync: true });
          const seen: string[] = [];
          for (let some = await cursor.next(count); some.length > 0;) {
            expect(some.length).toBeLessThanOrEqual(count);
            for (const [key, value] of some) {
              seen.push(Buffer.from(key).toString('hex'));
              expect(text(value)).toBe('old');
            }
            some = await cursor.next(count);
          }
          await cursor.close();
          await store.batch().del(Buffer.from('ff00', 'hex')).commit({ sync: true });
          expect(seen).toEqual(reverse ? keys.toReversed() : keys);
        }
      }
    });

    test.each([true, false])(
      'returns each key once at the first key that is not valid UTF-8, with snapshot: %s',
      async (snapshot) => {
        const keys = ['61', '61c3a9', '61c4ff', '62', '62efbfbd', '63', '63c481'];
        const batch = store.batch();
        for (const key of keys) batch.put(Buffer.from(key, 'hex'), bytes('value'));
        await batch.commit({ sync: true });
        for (const reverse of [false, true]) {
          const entries = await scan({ gte: bytes('a'), lt: bytes('z'), reverse, snapshot });
          const seen = entries.map(([key]) => Buffer.from(key).toString('hex'));
          expect(seen).toEqual(reverse ? keys.toReversed() : keys);
        }
      },
    );

    test('keeps returning nothing from a cursor that has reached its end', async () => {
      await put('a');
      const cursor = store.cursor(ALL);
      expect(await cursor.next(5)).toHaveLength(1);
      expect(await cursor.next(5)).toHaveLength(0);
      expect(await cursor.next(5)).toHaveLength(0);
      await cursor.close();
    });

    test('accepts a large value, but not an empty one', async () => {
      const large = Buffer.alloc(1_200_000, 7);
      const batch = store.batch().put(bytes('large'), large);
      expectFailedAssertion(() => batch.put(bytes('empty'), Buffer.alloc(0)), 'an empty value');
      await batch.commit({ sync: true });
      expect(Buffer.compare((await store.get(bytes('large'))) as Uint8Array, large)).toBe(0);
      expect(await scan(ALL)).toHaveLength(1);
    });

    test('reports a size that grows with the stored data', async () => {
      const before = await store.sizeBytes();
      await store.batch().put(bytes('large'), Buffer.alloc(100_000, 7)).commit({ sync: true });
      expect(await store.sizeBytes()).toBeGreaterThanOrEqual(before + 100_000);
    });

    test('fails every call with a StoreError once it is closed, and may be closed twice', async () => {
      await put('a');
      const cursor = store.cursor(ALL);
      const batch = store.batch().put(bytes('b'), bytes('1'));
      await store.close();
      await store.close();
      await expect(store.get(bytes('a'))).rejects.toThrow(StoreError);
      await expect(store.getMany([bytes('a')])).rejects.toThrow(StoreError);
      await expect(cursor.next(1)).rejects.toThrow(StoreError);
      await expect(batch.commit({ sync: true })).rejects.toThrow(StoreError);
      expect(() => store.batch()).toThrow(StoreError);
      expect(() => store.cursor(ALL)).toThrow(StoreError);
    });

    test('holds the same entries as a sorted map after any sequence of batches', async () => {
      const key = fc.uint8Array({ minLength: 1, maxLength: 3 });
      const change = fc.record({
        key,
        value: fc.option(fc.uint8Array({ minLength: 1, maxLength: 4 })),
      });
      const history = fc.array(fc.array(change, { maxLength: 8 }), { maxLength: 6 });
      await fc.assert(
        fc.asyncProperty(history, key, key, fc.boolean(), async (batches, a, b, reverse) => {
          const model = new Map<string, StoreEntry>();
          for (const [oldKey] of await scan(ALL)) {
            await store.batch().del(oldKey).commit({ sync: false });
          }
          for (const changes of batches) {
            const batch = store.batch();
            for (const { key: at, value } of changes) {
              if (value === null) {
                batch.del(at);
                model.delete(hex(at));
              } else {
                batch.put(at, value);
                model.set(hex(at), [at, value]);
              }
            }
            await batch.commit({ sync: false });
          }
          const [gte, lt] = compareKeys(a, b) <= 0 ? [a, b] : [b, a];
          const expected = [...model.values()]
            .filter(([at]) => compareKeys(at, gte) >= 0 && compareKeys(at, lt) < 0)
            .sort(([x], [y]) => compareKeys(x, y));
          if (reverse) expected.reverse();
          const found = await scan({ gte, lt, reverse });
          expect(found.map(([at, value]) => [hex(at), hex(value)])).toEqual(
            expected.map(([at, value]) => [hex(at), hex(value)]),
          );
        }),
        { seed: 7, numRuns: 40 },
      );
    });
  });
}

function bytes(value: string): Buffer {
  return Buffer.from(value, 'utf8');
}

function text(value: Uint8Array | undefined): string | undefined {
  return value === undefined ? undefined : Buffer.from(value).toString('utf8');
}

function hex(value: Uint8Array): string {
  return Buffer.from(value).toString('hex');
}
