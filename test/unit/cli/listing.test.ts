// `listChildren` and `measureChildren` implement `kvctl ls` and `kvctl du`. They group the keys
// under a prefix by a delimiter, like files and folders. `all` collects an async iterable, and
// `upTo(n)` lists the numbers from 0 to n - 1.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { listChildren, measureChildren } from '../../../cli/commands/keys/children.js';
import { toLatin1 } from '../../../src/core/bytes.js';
import { bytesCodec, type ScanOptions } from '../../../src/index.js';
import { all, sharedStore, upTo } from '../../support/shared-store.js';

const store = sharedStore();
const VALUE = Buffer.from('123');
const bytesOf = (text: string) => Buffer.from(text, 'latin1');
const ignore = () => {};

test('ls and du group any keys as a simple model does', async () => {
  const unit = fc.constantFrom('a', '0', '/', ':', '\0', '\xff');
  const keySets = fc.uniqueArray(fc.string({ unit, minLength: 1, maxLength: 5 }), {
    maxLength: 200,
    size: 'max',
  });
  let run = 0;
  await fc.assert(
    fc.asyncProperty(
      keySets,
      fc.constantFrom('', '', '/', '\xff'),
      fc.constantFrom('/', '::'),
      async (keys, prefix, delimiter) => {
        const kv = store.kv.withCodec(bytesCodec).namespace(`${run++}/`);
        await kv.putMany(keys.map((key) => [bytesOf(key), VALUE]));
        const keysUnder = (start: string) => keys.filter((key) => key.startsWith(start)).sort();
        // The model: a key with a further delimiter belongs to a child prefix, and any other is
        // listed itself.
        const types = new Map(
          keysUnder(prefix).map((key) => {
            const end = key.indexOf(delimiter, prefix.length);
            return end < 0 ? [key, 'key'] : [key.slice(0, end + delimiter.length), 'prefix'];
          }),
        );
        const level = { prefix: bytesOf(prefix), delimiter };
        const children = await all(listChildren(kv, level, ignore));
        expect(children.map(({ name, type }) => [toLatin1(name), type])).toEqual([...types]);
        const prefixes = [...types.keys()].filter((name) => types.get(name) === 'prefix');
        const usages = await all(measureChildren(kv, level, ignore));
        expect(usages.map((usage) => [toLatin1(usage.prefix), usage.keys, usage.bytes])).toEqual(
          // du ends with the total of the whole prefix. It counts the bytes of keys and values.
          [...prefixes, prefix].map((name) => {
            const inside = keysUnder(name);
            return [name, inside.length, inside.join('').length + inside.length * VALUE.length];
          }),
        );
      },
    ),
    { seed: 1, numRuns: 15 },
  );
});

test('ls skips the keys inside a large child prefix, and leaves out one whose keys are deleted', async () => {
  const kv = store.kv.withCodec(bytesCodec).namespace('large/');
  await kv.putMany([...upTo(1_000).map((n) => `a/${n}`), 'b/1', 'c'].map((key) => [key, VALUE]));
  await kv.delete('b/1');
  let requestedKeys = 0;
  const scan = (options: ScanOptions) => {
    requestedKeys += options.limit ?? Infinity;
    return kv.scan(options);
  };
  const level = { prefix: bytesOf(''), delimiter: '/' };
  const children = await all(listChildren({ scan: scan as typeof kv.scan }, level, ignore));
  expect(children.map(({ name }) => toLatin1(name))).toEqual(['a/', 'c']);
  expect(requestedKeys).toBeLessThan(100);
});

test('ls continues after a key of the greatest length', async () => {
  const kv = store.kv.withCodec(bytesCodec);
  await kv.putMany(upTo(40).map((n) => [`long/${n}`.padEnd(4_096, 'x'), VALUE]));
  const level = { prefix: bytesOf('long/'), delimiter: '/' };
  expect(await all(listChildren(kv, level, ignore))).toHaveLength(40);
});
