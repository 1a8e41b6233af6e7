// `SortedKeys` caches the keys of scanned ranges in *blocks*, each with all keys of a part of the
// key space. A *gap* is a part that no block has. `load` fills the first gap of a range from disk,
// and `read` returns keys from one block. An empty `lt` means no upper bound.

import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { SortedKeys, type KeyRange } from '../../../src/replica/cache/sorted-keys.js';
import { bytes } from './fixtures.js';

const text = (key: Uint8Array) => Buffer.from(key).toString();

/** Builds the range from `gte` up to, but without, `lt`. */
function rangeOf(gte: string, lt = '', reverse = false): KeyRange {
  return { gte: bytes(gte), lt: bytes(lt), reverse };
}

/** The model: the keys of a range, in its direction. */
function keysIn(keys: Iterable<string>, range: KeyRange): string[] {
  const [gte, lt] = [text(range.gte), text(range.lt)];
  const within = [...new Set(keys)].filter((key) => key >= gte && (lt === '' || key < lt)).sort();
  return range.reverse ? within.reverse() : within;
}

/** Reads `limit` keys of `disk` now, and returns them when `arrival` resolves. */
function load(
  sorted: SortedKeys,
  disk: Iterable<string>,
  range: KeyRange,
  limit: number,
  arrival?: Promise<void>,
): Promise<void> {
  return sorted.load(range, async (gap) => {
    const keys = keysIn(disk, gap);
    await arrival;
    return { keys: keys.slice(0, limit).map(bytes), isComplete: keys.length < limit };
  });
}

/** Reads from block to block. `rest` is the part of the range from the first gap on. */
function readAll(sorted: SortedKeys, range: KeyRange, count = 100) {
  const keys: string[] = [];
  let rest: KeyRange | undefined = range;
  let reads = 0;
  for (let run; rest !== undefined && (run = sorted.read(rest, count)); reads++) {
    keys.push(...run.keys.map(text));
    ({ rest } = run);
  }
  return { keys, rest, reads };
}

test('after any loads, writes and removals, blocks list the keys of a sorted set', async () => {
  const short = fc.string({
    unit: fc.constantFrom('\0', 'a', 'b', 'c'),
    minLength: 1,
    maxLength: 2,
  });
  // Long keys make blocks overflow.
  const key = fc.oneof(
    { weight: 5, arbitrary: short },
    short.map((start) => start.padEnd(4_000, 'b')),
  );
  const bound = fc.oneof(short, fc.constant(''));
  const range = fc.tuple(bound, bound, fc.boolean()).map((parts) => rangeOf(...parts));
  const count = fc.integer({ min: 1, max: 6 });
  // 'load' starts a load, and 'arrive' ends one. 'write' starts a batch, which 'sync' or 'fail'
  // ends.
  const action = fc.oneof(
    { weight: 3, arbitrary: fc.constantFrom('load', 'load', 'arrive', 'arrive', 'write') },
    { weight: 1, arbitrary: fc.constantFrom('sync', 'remove', 'remove', 'invalidate', 'fail') },
  );
  const steps = fc.array(fc.record({ action, key, range, count }), {
    minLength: 20,
    maxLength: 40,
  });
  const maxBytes = fc.constantFrom(20_000, Infinity);
  let listed = 0;

  await fc.assert(
    fc.asyncProperty(
      fc.array(key, { minLength: 8 }),
      steps,
      maxBytes,
      async (initial, history, max) => {
        const sorted = new SortedKeys(() => max);
        const disk = new Set(initial);
        const loads: (() => Promise<void>)[] = [];
        /** Keys that were removed during a load, which may therefore still list them. */
        const stale = new Set<string>();
        let writing: string[] = [];
        const sync = () => {
          for (const written of writing.splice(0)) disk.add(written);
          sorted.afterWrite();
        };
        for (const step of history) {
          if (step.action === 'load') {
            let arrive!: () => void;
            const arrival = new Promise<void>((resolve) => (arrive = resolve));
            const done = load(sorted, disk, step.range, step.count, arrival);
            loads.push(() => (arrive(), done));
          } else if (step.action === 'arrive') {
            await loads.splice(step.count % loads.length, 1)[0]?.();
          } else if (step.action === 'invalidate') {
            sorted.invalidate(bytes(step.key));
          } else if (step.action === 'fail') {
            disk.add(step.key);
            writing = [];
            sorted.clear();
          } else sync();
          if (step.action === 'write') {
            writing = [step.key];
            sorted.beforeWrite(writing.map(bytes));
          } else if (step.action === 'remove') {
            const removed = [...disk][step.count % disk.size] ?? step.key;
            disk.delete(removed);
            if (loads.length > 0) stale.add(removed);
            sorted.remove(bytes(removed));
          }

          const present = [...disk, ...writing];
          const { keys, rest } = readAll(sorted, step.range, step.count);
          const found = keys.filter((one) => present.includes(one) || !stale.has(one));
          const all = [...found, ...(rest === undefined ? [] : keysIn(present, rest))];
          expect(all).toEqual(keysIn(present, step.range));
          expect(sorted.bytes).toBeLessThanOrEqual(max);
          listed += found.length;
        }
      },
    ),
    { seed: 1, numRuns: 100 },
  );
  // Make sure that the runs did read from blocks.
  expect(listed).toBeGreaterThan(1_000);
});

test('a full cache drops a block that no scan has read', async () => {
  let maxBytes = Infinity;
  const sorted = new SortedKeys(() => maxBytes);
  const disk = ['a', 'b', 'c'];
  const isLoaded = (key: string) => sorted.read(rangeOf(key), 1) !== undefined;
  for (const key of ['a', 'b']) await load(sorted, disk, rangeOf(key), 1);
  // The cache is full from here on. `isLoaded('a')` reads the block of 'a', so that 'b' is dropped.
  maxBytes = sorted.bytes;
  expect([isLoaded('a'), sorted.hasCapacity]).toEqual([true, false]);
  await load(sorted, disk, rangeOf('c'), 1);
  expect(disk.map(isLoaded)).toEqual([true, false, true]);
});

test('a range that is written but no longer scanned gives up its memory', async () => {
  const sorted = new SortedKeys(() => Infinity);
  await load(sorted, [], rangeOf(''), 1);
  expect(sorted.bytes).toBeGreaterThan(0);
  sorted.beforeWrite(Array.from({ length: 100 }, (_, i) => bytes(`${i}`)));
  expect(sorted.bytes).toBe(0);
});

test('a range that is scanned while it grows stays in memory, in blocks of bounded size', async () => {
  const sorted = new SortedKeys(() => Infinity);
  await load(sorted, [], rangeOf(''), 1);
  // Multiplying by 37 shuffles the numbers.
  const disk = Array.from({ length: 100 }, (_, i) => `${(i * 37) % 100}`.padEnd(1_000, '.'));
  for (const key of disk) {
    readAll(sorted, rangeOf(''));
    sorted.add(bytes(key));
  }
  const { keys, rest, reads } = readAll(sorted, rangeOf('', '', /* reverse */ true));
  expect([keys, rest]).toEqual([disk.sort().reverse(), undefined]);
  // Each read takes one block, so the 100 KB of keys were split.
  expect(reads).toBeGreaterThan(3);
});

test.each([
  ['reverse scans from ever higher keys', true, (i: number) => i],
  ['forward scans from ever lower keys', false, (i: number) => 499 - i],
  ['short loads in any order', false, (i: number) => (i * 137) % 500],
])('%s share blocks', async (_, reverse, order) => {
  const sorted = new SortedKeys(() => Infinity);
  const disk = Array.from({ length: 500 }, (__, i) => `stream/${1_000 + i}`);
  for (let i = 0; i < disk.length; i++) {
    const afterKey = `stream/${1_000 + order(i)}\0`;
    await load(sorted, disk, reverse ? rangeOf('', afterKey, true) : rangeOf(afterKey), 2);
  }
  const { keys, reads } = readAll(sorted, rangeOf('stream/1001'), Infinity);
  expect(keys).toEqual(disk.slice(1));
  // The 500 loads have left at most three blocks, with little overhead for keys of 11 bytes.
  expect(reads).toBeLessThanOrEqual(3);
  expect(sorted.bytes).toBeLessThan(40 * disk.length);
});

test('blocks that lose most of their keys shrink to the memory of one block with the remaining keys', async () => {
  const [sorted, fresh] = [new SortedKeys(() => Infinity), new SortedKeys(() => Infinity)];
  const kept = Array.from({ length: 20 }, (_, i) => `${10 + i}`);
  const removed = kept.map((key) => key.padEnd(4_090, '.'));
  // Load two keys at a time until no gap is left.
  for (let rest; (rest = readAll(sorted, rangeOf('')).rest);)
    await load(sorted, [...kept, ...removed], rest, 2);
  for (const key of removed) sorted.remove(bytes(key));
  await load(fresh, kept, rangeOf(''), Infinity);
  expect(readAll(sorted, rangeOf(''))).toEqual({ keys: kept, reads: 1 });
  expect(sorted.bytes).toBe(fresh.bytes);
});

test('the emptied blocks of a queue become one', async () => {
  const sorted = new SortedKeys(() => Infinity);
  const disk = Array.from({ length: 20 }, (_, i) => `job/${10 + i}`.padEnd(1_000, '.'));
  const queue = rangeOf('job/');
  // Load three keys at a time, which makes seven blocks.
  for (let rest; (rest = readAll(sorted, queue).rest);) await load(sorted, disk, rest, 3);
  expect(readAll(sorted, queue)).toEqual({ keys: disk, reads: 7 });
  for (const key of disk) sorted.remove(bytes(key));
  expect(readAll(sorted, queue)).toEqual({ keys: [], reads: 1 });
});
