import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { toLatin1 } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { Store, StoreBatch } from '../../../src/io/ports/store.js';
import { Hints, type HintBounds } from '../../../src/replica/hints/hints.js';
import { ALL_HINTS, hintKey, parseHintKey, PRESENT } from '../../../src/replica/store/layout.js';
import { createVirtualTime, type VirtualTime } from '../../support/virtual-time.js';
import { bytes } from './fixtures.js';

const SAVED_MS = 20;
const RETRIED_MS = 2_000;

interface Holder {
  readonly hints: Hints;
  readonly time: VirtualTime;
  readonly store: Store;
  /** While true, no batch is committed. */
  fails: boolean;
  batches: number;
  readonly warned: readonly string[];
}

/**
 * Hints over a store in memory. Opening them again over the same store is a restart of the
 * replica.
 */
async function holderOver(store: Store, bounds?: HintBounds): Promise<Holder> {
  const time = createVirtualTime();
  const warned: string[] = [];
  const holder = { time, store, fails: false, batches: 0, warned };
  const addToNextBatch = async (fill: (batch: StoreBatch) => void): Promise<void> => {
    const batch = store.batch();
    fill(batch);
    if (holder.fails) throw new KvError('STORE_FAILED', 'the disk is sick');
    holder.batches++;
    await batch.commit({ sync: true });
  };
  const hints = new Hints({
    store,
    addToNextBatch,
    timers: time.timers,
    log: { ...silentLog, warn: (_: object, said: string) => void warned.push(said) },
    ...(bounds === undefined ? {} : { bounds }),
  });
  hints.start();
  await time.runReady();
  return Object.assign(holder, { hints });
}

/** What is on disk, as `n2 key`. */
async function saved(store: Store): Promise<string[]> {
  const cursor = store.cursor(ALL_HINTS);
  const entries = await cursor.next(10_000);
  await cursor.close();
  return entries.map(([key]) => {
    const { target, userKey } = parseHintKey(key) ?? { target: bytes('nobody'), userKey: key };
    return `${toLatin1(target)} ${toLatin1(userKey)}`;
  });
}

function takeAll(hints: Hints, nodeId: string): string[] {
  const marks: string[] = [];
  for (let mark = hints.take(nodeId); mark !== undefined; mark = hints.take(nodeId)) {
    marks.push(mark);
  }
  return marks;
}

describe('hints', () => {
  test('exist once for each target and key, however often the key is missed', async () => {
    const { hints, time, store } = await holderOver(await createMemoryStoreOpener().open());
    for (let i = 0; i < 50; i++) hints.mark('n2', bytes('a'));
    hints.mark('n3', bytes('a'));
    hints.mark('n2', bytes('b'));
    await time.advance(SAVED_MS);
    expect(await saved(store)).toEqual(['n2 a', 'n2 b', 'n3 a']);
    expect(hints.status().hinted).toEqual([
      { nodeId: 'n2', keys: 2 },
      { nodeId: 'n3', keys: 1 },
    ]);
  });

  test('survive a crash of the hint holder once they are on disk, even while they are being delivered', async () => {
    const store = await createMemoryStoreOpener().open();
    const first = await holderOver(store);
    first.hints.mark('n2', bytes('sent'));
    first.hints.mark('n2', bytes('waits'));
    await first.time.advance(SAVED_MS);
    expect(first.hints.take('n2')).toBe('sent');
    const second = await holderOver(store);
    expect(takeAll(second.hints, 'n2').sort()).toEqual(['sent', 'waits']);
  });

  test('are deleted from disk once they are delivered', async () => {
    const { hints, time, store } = await holderOver(await createMemoryStoreOpener().open());
    for (let i = 0; i < 1_000; i++) hints.mark('n2', bytes(`key ${i}`));
    await time.advance(SAVED_MS);
    for (const mark of takeAll(hints, 'n2')) hints.confirm('n2', mark);
    await time.advance(SAVED_MS);
    expect(hints.status()).toEqual({ hinted: [], delivered: 1_000, dropped: 0 });
    expect(await saved(store)).toEqual([]);
  });

  test('stay if the key is missed again during its delivery, and go with the next one', async () => {
    const { hints, time, store } = await holderOver(await createMemoryStoreOpener().open());
    hints.mark('n2', bytes('a'));
    await time.advance(SAVED_MS);
    hints.take('n2');
    hints.mark('n2', bytes('a'));
    hints.confirm('n2', 'a');
    await time.advance(SAVED_MS);
    expect(await saved(store)).toEqual(['n2 a']);
    expect(hints.take('n2')).toBe('a');
    hints.confirm('n2', 'a');
    await time.advance(SAVED_MS);
    expect(await saved(store)).toEqual([]);
    expect(hints.status().delivered).toBe(1);
  });

  test('are written in batches of bounded size', async () => {
    const holder = await holderOver(await createMemoryStoreOpener().open());
    for (let i = 0; i < 1_000; i++) holder.hints.mark('n2', bytes(`key ${i}`));
    await holder.time.advance(SAVED_MS);
    expect(holder.batches).toBe(4);
  });

  test('wait in memory while the disk fails, and are written later', async () => {
    const holder = await holderOver(await createMemoryStoreOpener().open());
    holder.fails = true;
    holder.hints.mark('n2', bytes('a'));
    await holder.time.advance(RETRIED_MS);
    holder.hints.mark('n2', bytes('b'));
    holder.fails = false;
    await holder.time.advance(RETRIED_MS);
    expect(await saved(holder.store)).toEqual(['n2 a', 'n2 b']);
  });

  test('are synced before `markDurably` resolves', async () => {
    const holder = await holderOver(await createMemoryStoreOpener().open());
    await holder.hints.markDurably('n2', [bytes('a'), bytes('b')]);
    expect(await saved(holder.store)).toEqual(['n2 a', 'n2 b']);
    holder.fails = true;
    await expect(holder.hints.markDurably('n2', [bytes('c')])).rejects.toBeInstanceOf(KvError);
    expect(holder.hints.isHinted('n2', bytes('c'))).toBe(true);
  });

  test('beyond the bounds are dropped and counted, on disk too', async () => {
    const store = await createMemoryStoreOpener().open();
    const wide = await holderOver(store);
    for (let i = 0; i < 5; i++) wide.hints.mark('n2', bytes(`${i}`));
    await wide.time.advance(SAVED_MS);

    const narrow = await holderOver(store, { keysPerTarget: 3, bytes: 4 * 65 + 2 });
    narrow.hints.mark('n3', bytes('long'));
    narrow.hints.mark('n3', bytes('x'));
    await narrow.time.advance(SAVED_MS);
    expect(await saved(store)).toEqual(['n2 0', 'n2 1', 'n2 2', 'n3 x']);
    expect(narrow.hints.status().dropped).toBe(3);
    // Logged once for each target.
    expect(narrow.warned.map((said) => said.slice(0, 9))).toEqual(['n2 has mi', 'n3 has mi']);
    // A key that was noted already takes no more room.
    narrow.hints.mark('n2', bytes('0'));
    expect(narrow.hints.status().dropped).toBe(3);
  });

  test('for a node that is no longer a member are dropped and counted', async () => {
    const { hints, time, store } = await holderOver(await createMemoryStoreOpener().open());
    hints.mark('gone', bytes('a'));
    hints.mark('n2', bytes('b'));
    await time.advance(SAVED_MS);
    hints.dropAllForNode('gone');
    await time.advance(SAVED_MS);
    expect(await saved(store)).toEqual(['n2 b']);
    expect(hints.status()).toMatchObject({ hinted: [{ nodeId: 'n2', keys: 1 }], dropped: 1 });
  });

  test('on disk that are invalid are ignored', async () => {
    const store = await createMemoryStoreOpener().open();
    const batch = store.batch();
    batch.put(Uint8Array.of(4), PRESENT);
    batch.put(Uint8Array.of(4, 0, 65), PRESENT);
    batch.put(Uint8Array.of(4, 9, 65), PRESENT);
    batch.put(hintKey(bytes('n2'), bytes('a')), PRESENT);
    await batch.commit({ sync: true });
    const { hints } = await holderOver(store);
    expect(hints.targets()).toEqual(['n2']);
  });

  test('are written when the replica stops', async () => {
    const { hints, store } = await holderOver(await createMemoryStoreOpener().open());
    hints.mark('n2', bytes('a'));
    await hints.stop();
    expect(await saved(store)).toEqual(['n2 a']);
  });

  test('work for keys with any bytes', async () => {
    await fc.assert(
      fc.asyncProperty(fc.uint8Array({ minLength: 1, maxLength: 64 }), async (key) => {
        const store = await createMemoryStoreOpener().open();
        const first = await holderOver(store);
        first.hints.mark('n2', key);
        await first.time.advance(SAVED_MS);
        const { hints } = await holderOver(store);
        expect(hints.take('n2')).toBe(toLatin1(key));
        expect(hints.isHinted('n2', key)).toBe(true);
      }),
      { seed: 2, numRuns: 50 },
    );
  });

  test('are the same in memory and on disk, and none is lost that is still needed, whatever happens', async () => {
    const step = fc.record({
      what: fc.constantFrom(
        'mark',
        'durably',
        'take',
        'confirm',
        'give back',
        'wait',
        'sick',
        'well',
      ),
      target: fc.constantFrom('n2', 'n3'),
      key: fc.constantFrom('a', 'b', 'c', 'd'),
    });
    await fc.assert(
      fc.asyncProperty(fc.array(step, { maxLength: 60 }), async (steps) => {
        const holder = await holderOver(await createMemoryStoreOpener().open());
        const { hints, time, store } = holder;
        /**
         * The hints that must exist: the key was missed, and has not been delivered by a copy
         * that was taken later.
         */
        const hinted = new Set<string>();
        const sending = new Map<string, boolean>();
        for (const { what, target, key } of steps) {
          const name = `${target} ${key}`;
          if (what === 'mark' || what === 'durably') {
            hinted.add(name);
            if (sending.has(name)) sending.set(name, true);
            if (what === 'mark') hints.mark(target, bytes(key));
            else await hints.markDurably(target, [bytes(key)]).catch(() => {});
          } else if (what === 'take') {
            const mark = hints.take(target);
            if (mark !== undefined) sending.set(`${target} ${mark}`, false);
          } else if (what === 'confirm' && sending.has(name)) {
            hints.confirm(target, key);
            if (sending.get(name) === false) hinted.delete(name);
            sending.delete(name);
          } else if (what === 'give back' && sending.has(name)) {
            hints.requeue(target, key);
            sending.delete(name);
          } else if (what === 'wait') {
            await time.advance(5);
          } else if (what === 'sick' || what === 'well') {
            holder.fails = what === 'sick';
          }
          expect(hints.hinted).toBe(hinted.size);
        }
        holder.fails = false;
        await time.advance(RETRIED_MS);
        expect(await saved(store)).toEqual([...hinted].sort());
      }),
      { seed: 3, numRuns: 300 },
    );
  });
});
