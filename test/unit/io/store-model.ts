import { createCipheriv } from 'node:crypto';
import { expect } from 'vitest';
import { readTableRanges } from '../../../src/io/level/files/level-manifest.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import type { Store, StoreCursor, StoreEntry } from '../../../src/io/ports/store.js';
import { seededRandom } from '../../support/seeded-random.js';
import { removeTempFolder, tempFolder } from '../../support/temp-folder.js';

/** The smallest sizes that LevelDB takes, so that a short run has many compactions. */
const SIZES = { writeBufferBytes: 256 * 1024, fileBytes: 1024 * 1024 };
const KEYS = 1_500;
const ALL = { gte: Buffer.of(1), lt: Buffer.from('\u007f') };
/** The same in every run, and not compressible. */
const NOISE = createCipheriv('aes-128-ctr', Buffer.alloc(16), Buffer.alloc(16)).update(
  Buffer.alloc(30_000),
);

/** For each key that exists, the number of the write that it must show. */
type Model = Map<string, number>;

/** Every hundredth key is not UTF-8. */
const nameOf = (index: number) => `k${String(index).padStart(4, '0')}${index % 100 ? '' : '\xff'}`;
const keyOf = (name: string) => Buffer.from(name, 'latin1');
const writeIn = (value: Uint8Array | undefined) => value && Buffer.from(value).readUInt32BE();
const shown = ([key, value]: StoreEntry) => [Buffer.from(key).toString('latin1'), writeIn(value)];
const sorted = (model: Model) => [...model].toSorted(([a], [b]) => (a < b ? -1 : 1));

function valueOf(write: number): Uint8Array {
  const value = Buffer.from(NOISE);
  value.writeUInt32BE(write);
  return value;
}

/**
 * Runs random steps on a store on LevelDB and on a map, and expects every read to agree. The seed
 * decides the steps; LevelDB decides when it compacts.
 */
export async function runAgainstModel(
  seed: number,
  steps: number,
  readsBy: 'gets' | 'iterators',
): Promise<void> {
  const sizes = { ...SIZES, grownBytes: readsBy === 'gets' ? Infinity : -1 };
  const folder = tempFolder();
  const random = seededRandom(seed);
  const below = (bound: number): number => Math.floor(random.fraction() * bound);
  const model: Model = new Map();
  let store: Store = await openLevelStore(folder, sizes);
  let writes = 0;
  const history: [name: string, write: number | undefined][] = [];
  /** What is left open or under way. Each function checks it, and ends it. */
  const open: (() => Promise<unknown>)[] = [];

  /** Two batches in a row on the same keys, so that tables get several versions of a key. */
  async function writeTwice(): Promise<void> {
    const names = Array.from({ length: 1 + below(10) }, () => nameOf(below(KEYS)));
    for (const removedShare of [0, 0.2]) {
      const batch = store.batch();
      for (const name of names) {
        if (random.fraction() < removedShare) {
          batch.del(keyOf(name));
          model.delete(name);
        } else {
          batch.put(keyOf(name), valueOf(++writes));
          model.set(name, writes);
        }
        history.push([name, model.get(name)]);
      }
      await batch.commit({ sync: false });
    }
  }

  /** Like a key index that is too small, this knows only some of the keys. */
  function expectedPrefix(key: Uint8Array): Uint8Array | undefined {
    const write = model.get(Buffer.from(key).toString('latin1'));
    return write === undefined || write % 4 === 0 ? undefined : valueOf(write).subarray(0, 4);
  }

  async function expectGets(names: readonly string[]): Promise<void> {
    const allowed = names.map((name) => [model.get(name)]);
    // In a large store, an unindexed key is read when a thread is free, and may show a write since.
    const mayWait = names.map((name) => readsBy === 'iterators' && !expectedPrefix(keyOf(name)));
    const since = history.length;
    const values = await store.getMany(names.map(keyOf), expectedPrefix);
    for (const [at, name] of names.entries()) {
      for (const [written, write] of mayWait[at] ? history.slice(since) : [])
        if (written === name) allowed[at]?.push(write);
      expect(allowed[at], name).toContain(writeIn(values[at]));
    }
  }

  /** Keys at which tables begin are those that a compaction may have split. */
  async function expectFirstKeys(): Promise<void> {
    const ranges = (await readTableRanges(folder)).slice(-30);
    await expectGets(ranges.map(([first]) => first.toString('latin1')));
  }

  function leaveReadRunning(): void {
    const reading = expectGets(Array.from({ length: 100 }, () => nameOf(below(KEYS))));
    reading.catch(() => {});
    open.push(() => reading);
  }

  function someRange() {
    const first = below(KEYS);
    const [gte, lt] = [nameOf(first), nameOf(first + below(120))];
    const within = (state: Model) => sorted(state).filter(([name]) => name >= gte && name < lt);
    return { range: { gte: keyOf(gte), lt: keyOf(lt) }, within };
  }

  function leaveCursorOpen(): void {
    const { range, within } = someRange();
    const reverse = below(2) === 0;
    const expected = reverse ? within(model).toReversed() : within(model);
    const cursor = store.cursor({ ...range, reverse });
    open.push(async () => expect(await rest(cursor)).toEqual(expected));
  }

  function leaveViewOpen(): void {
    const [view, state] = [store.view(), new Map(model)];
    open.push(async () => {
      const reads = [someRange(), someRange()].map(async ({ range, within }) => {
        expect(await rest(view.cursor(range))).toEqual(within(state));
      });
      await Promise.all(reads);
      await view.close();
    });
  }

  function leaveCompactionRunning(): void {
    const compaction = store.compact(keyOf(nameOf(below(KEYS))));
    open.push(() => compaction);
  }

  async function expectAll(): Promise<void> {
    for (const end of open.splice(0)) await end();
    await expectGets(Array.from({ length: KEYS }, (_, index) => nameOf(index)));
    expect(await rest(store.cursor(ALL))).toEqual(sorted(model));
  }

  try {
    leaveViewOpen();
    for (let step = 0; step < steps; step++) {
      await writeTwice();
      await expectFirstKeys();
      const chance = below(200);
      if (chance < 12) leaveReadRunning();
      else if (chance < 22) leaveCursorOpen();
      else if (chance < 28) leaveViewOpen();
      else if (chance < 30) leaveCompactionRunning();
      else if (chance < 55) await open.splice(below(open.length), 1)[0]?.();
      else if (chance === 199) {
        await expectAll();
        await store.close();
        store = await openLevelStore(folder, sizes);
      }
    }
    await expectAll();
  } finally {
    await store.close();
    removeTempFolder(folder);
  }
}

async function rest(cursor: StoreCursor): Promise<unknown[]> {
  const entries: unknown[] = [];
  for (let some = await cursor.next(7); some.length > 0; some = await cursor.next(7)) {
    entries.push(...some.map(shown));
  }
  await cursor.close();
  return entries;
}
