// `mark(target, key)` adds a hint that the target has missed a write. A delivery starts with
// `take`, which returns a hinted key, and ends with `confirm` or `requeue`. The *holder* is the
// replica that keeps the hints.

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

/** Long enough for changed hints to be saved. */
const SAVED_MS = 20;
/** Long enough for a failed save to be retried. */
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

/** Opens the hints in a store. Opening the same store again simulates a restart. */
async function openHolder(store: Store, bounds?: HintBounds): Promise<Holder> {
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
    log: { ...silentLog, warn: (_: object, message: string) => void warned.push(message) },
    ...(bounds === undefined ? {} : { bounds }),
  });
  hints.start();
  await time.runReady();
  return Object.assign(holder, { hints });
}

/** Lists the hints on disk as `<target> <key>`. */
async function listSaved(store: Store): Promise<string[]> {
  const cursor = store.cursor(ALL_HINTS);
  const entries = await cursor.next(10_000);
  await cursor.close();
  return entries.map(([key]) => {
    const { target, userKey } = parseHintKey(key) ?? { target: bytes('nobody'), userKey: key };
    return `${toLatin1(target)} ${toLatin1(userKey)}`;
  });
}

function takeAll(hints: Hints, nodeId: string): string[] {
  const keys: string[] = [];
  for (let key = hints.take(nodeId); key !== undefined; key = hints.take(nodeId)) {
    keys.push(key);
  }
  return keys;
}

describe('hints', () => {
  test('exist once for each target and key, however often the key is missed', async () => {
    const { hints, time, store } = await openHolder(await createMemoryStoreOpener().open());
    for (let i = 0; i < 50; i++) hints.mark('n2', bytes('a'));
    hints.mark('n3', bytes('a'));
    hints.mark('n2', bytes('b'));
    await time.advance(SAVED_MS);
    expect(await listSaved(store)).toEqual(['n2 a', 'n2 b', 'n3 a']);
    expect(hints.status().hinted).toEqual([
      { nodeId: 'n2', keys: 2 },
      { nodeId: 'n3', keys: 1 },
    ]);
  });

  test('survive a crash of the hint holder once they are on disk, even while they are being delivered', async () => {
    const store = await createMemoryStoreOpener().open();
    const first = await openHolder(store);
    first.hints.mark('n2', bytes('sent'));
    first.hints.mark('n2', bytes('waits'));
    await first.time.advance(SAVED_MS);
    expect(first.hints.take('n2')).toBe('sent');
    const second = await openHolder(store);
    expect(takeAll(second.hints, 'n2').sort()).toEqual(['sent', 'waits']);
  });

  test('are deleted from disk once they are delivered', async () => {
    const { hints, time, store } = await openHolder(await createMemoryStoreOpener().open());
    for (let i = 0; i < 1_000; i++) hints.mark('n2', bytes(`key ${i}`));
    await time.advance(SAVED_MS);
    for (const key of takeAll(hints, 'n2')) hints.confirm('n2', key);
    await time.advance(SAVED_MS);
    expect(hints.status()).toEqual({ hinted: [], delivered: 1_000, dropped: 0 });
    expect(await listSaved(store)).toEqual([]);
  });

  test('stay if the key is missed again during its delivery, and are removed after the next delivery', async () => {
    const { hints, time, store } = await openHolder(await createMemoryStoreOpener().open());
    hints.mark('n2', bytes('a'));
    await time.advance(SAVED_MS);
    hints.take('n2');
    hints.mark('n2', bytes('a'));
    hints.confirm('n2', 'a');
    await time.advance(SAVED_MS);
    expect(await listSaved(store)).toEqual(['n2 a']);
    expect(hints.take('n2')).toBe('a');
    hints.confirm('n2', 'a');
    await time.advance(SAVED_MS);
    expect(await listSaved(store)).toEqual([]);
    expect(hints.status().delivered).toBe(1);
  });

  test('are written in batches of bounded size', async () => {
    const holder = await openHolder(await createMemoryStoreOpener().open());
    for (let i = 0; i < 1_000; i++) holder.hints.mark('n2', bytes(`key ${i}`));
    await holder.time.advance(SAVED_MS);
    // A batch takes 256 hints.
    expect(holder.batches).toBe(4);
  });

  test('wait in memory while the disk fails, and are written later', async () => {
    const holder = await openHolder(await createMemoryStoreOpener().open());
    holder.fails = true;
    holder.hints.mark('n2', bytes('a'));
    await holder.time.advance(RETRIED_MS);
    holder.hints.mark('n2', bytes('b'));
    holder.fails = false;
    await holder.time.advance(RETRIED_MS);
    expect(await listSaved(holder.store)).toEqual(['n2 a', 'n2 b']);
  });

  test('are synced before `markDurably` resolves, and stay in memory if it fails', async () => {
    const holder = await openHolder(await createMemoryStoreOpener().open());
    await holder.hints.markDurably('n2', [bytes('a'), bytes('b')]);
    expect(await listSaved(holder.store)).toEqual(['n2 a', 'n2 b']);
    holder.fails = true;
    await expect(holder.hints.markDurably('n2', [bytes('c')])).rejects.toBeInstanceOf(KvError);
    expect(holder.hints.isHinted('n2', bytes('c'))).toBe(true);
  });

  test('beyond the bounds are dropped and counted, on disk too', async () => {
    const store = await createMemoryStoreOpener().open();
    const wide = await openHolder(store);
    for (let i = 0; i < 5; i++) wide.hints.mark('n2', bytes(`${i}`));
    await wide.time.advance(SAVED_MS);

    // A hint takes 64 bytes plus its key. So four hints with short keys fit, but not 'long'.
    const narrow = await openHolder(store, { keysPerTarget: 3, bytes: 4 * 65 + 2 });
    narrow.hints.mark('n3', bytes('long'));
    narrow.hints.mark('n3', bytes('x'));
    await narrow.time.advance(SAVED_MS);
    expect(await listSaved(store)).toEqual(['n2 0', 'n2 1', 'n2 2', 'n3 x']);
    // Two of n2's five hints, and 'long'.
    expect(narrow.hints.status().dropped).toBe(3);
    // Each target gets one warning, which begins "<target> has missed".
    expect(narrow.warned.map((message) => message.slice(0, 9))).toEqual(['n2 has mi', 'n3 has mi']);
    // A key that already has a hint takes no more memory.
    narrow.hints.mark('n2', bytes('0'));
    expect(narrow.hints.status().dropped).toBe(3);
  });

  test('for a node that is no longer a member are dropped and counted', async () => {
    const { hints, time, store } = await openHolder(await createMemoryStoreOpener().open());
    hints.mark('gone', bytes('a'));
    hints.mark('n2', bytes('b'));
    await time.advance(SAVED_MS);
    hints.dropAllForNode('gone');
    await time.advance(SAVED_MS);
    expect(await listSaved(store)).toEqual(['n2 b']);
    expect(hints.status()).toMatchObject({ hinted: [{ nodeId: 'n2', keys: 1 }], dropped: 1 });
  });

  test('on disk that are invalid are ignored', async () => {
    const store = await createMemoryStoreOpener().open();
    const batch = store.batch();
    // The byte 4 begins a hint's key. The length of its target is missing, zero, or too large.
    batch.put(Uint8Array.of(4), PRESENT);
    batch.put(Uint8Array.of(4, 0, 65), PRESENT);
    batch.put(Uint8Array.of(4, 9, 65), PRESENT);
    batch.put(hintKey(bytes('n2'), bytes('a')), PRESENT);
    await batch.commit({ sync: true });
    const { hints } = await openHolder(store);
    expect(hints.targets()).toEqual(['n2']);
  });

  test('are written when the replica stops', async () => {
    const { hints, store } = await openHolder(await createMemoryStoreOpener().open());
    hints.mark('n2', bytes('a'));
    await hints.stop();
    expect(await listSaved(store)).toEqual(['n2 a']);
  });

  test('work for keys with any bytes', async () => {
    await fc.assert(
      fc.asyncProperty(fc.uint8Array({ minLength: 1, maxLength: 64 }), async (key) => {
        const store = await createMemoryStoreOpener().open();
        const first = await openHolder(store);
        first.hints.mark('n2', key);
        await first.time.advance(SAVED_MS);
        const { hints } = await openHolder(store);
        expect(hints.take('n2')).toBe(toLatin1(key));
        expect(hints.isHinted('n2', key)).toBe(true);
      }),
      { seed: 2, numRuns: 50 },
    );
  });

  test('match a model in memory and on disk, after any sequence of writes, deliveries and disk failures', async () => {
    const step = fc.record({
      what: fc.constantFrom(
        'mark',
        'durably',
        'take',
        'confirm',
        'requeue',
        'wait',
        'break disk',
        'fix disk',
      ),
      target: fc.constantFrom('n2', 'n3'),
      key: fc.constantFrom('a', 'b', 'c', 'd'),
    });
    await fc.assert(
      fc.asyncProperty(fc.array(step, { maxLength: 60 }), async (steps) => {
        const holder = await openHolder(await createMemoryStoreOpener().open());
        const { hints, time, store } = holder;
        /**
         * The hints that must exist: the key was missed, and has not been delivered by a copy
         * that was taken later.
         */
        const hinted = new Set<string>();
        /** For each hint in flight, whether its key has been missed again since it was taken. */
        const sending = new Map<string, boolean>();
        for (const { what, target, key } of steps) {
          const name = `${target} ${key}`;
          if (what === 'mark' || what === 'durably') {
            hinted.add(name);
            if (sending.has(name)) sending.set(name, true);
            if (what === 'mark') hints.mark(target, bytes(key));
            else await hints.markDurably(target, [bytes(key)]).catch(() => {});
          } else if (what === 'take') {
            const taken = hints.take(target);
            if (taken !== undefined) sending.set(`${target} ${taken}`, false);
          } else if (what === 'confirm' && sending.has(name)) {
            hints.confirm(target, key);
            if (sending.get(name) === false) hinted.delete(name);
            sending.delete(name);
          } else if (what === 'requeue' && sending.has(name)) {
            hints.requeue(target, key);
            sending.delete(name);
          } else if (what === 'wait') {
            await time.advance(5);
          } else if (what === 'break disk' || what === 'fix disk') {
            holder.fails = what === 'break disk';
          }
          expect(hints.hinted).toBe(hinted.size);
        }
        holder.fails = false;
        await time.advance(RETRIED_MS);
        expect(await listSaved(store)).toEqual([...hinted].sort());
      }),
      { seed: 3, numRuns: 300 },
    );
  });
});
