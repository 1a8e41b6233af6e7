import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import { createStream } from '../../sim/world/seed.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { clientOn } from '../apps/sim-client.js';
import { eventsOf, fill, holding, scene, untilLag, writesKey } from './scene.js';

const FIRST_KEY = '#at/0000000000000000';

const TRANSACTIONS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  'a callback': (kv) =>
    kv.transaction((tx) => {
      tx.put('paid', 'yes');
      tx.append(kv.stream('s'), ['late']);
    }),
  'a conditional transaction': (kv) =>
    kv.transaction().put('paid', 'yes').append(kv.stream('s'), ['late']).commit(),
};

/** The sizes of the next life's commits. The old life ends at 3. */
const NEXT_LIVES = [[[]], [[1]], [[1, 2]], [[2, 3]]];

/** Lets `write` find the end of a stream of three events, and holds it while the stream is replaced. */
async function overtake<T>(
  kv: Kv<string>,
  sim: SimCluster,
  nextLife: number[],
  write: (kv: Kv<string>) => Promise<T>,
): Promise<T> {
  await fill(kv.stream('s'), 2, 1);
  const slow = await holding(sim, (call) => writesKey(call, '#at/'));
  const writing = write(slow.kv);
  await slow.untilHeld();
  await kv.stream('s').delete();
  await fill(kv.stream('s'), ...nextLife);
  slow.release();
  return writing;
}

/** Like `overtake` with an append, which then stands still between its write and its repair. */
async function leaveLateCommit(kv: Kv<string>, sim: SimCluster, between: () => Promise<unknown>) {
  await fill(kv.stream('s'), 2, 1);
  const held: (() => void)[] = [];
  let holds: 'put' | 'get' | undefined = 'put';
  const slow = await clientOn(sim, 'slow', (call, link) => {
    if (call.kind === holds) held.push(() => link.send(call));
    else link.send(call);
  });
  const release = async (next: typeof holds): Promise<void> => {
    holds = next;
    for (const send of held.splice(0)) send();
    if (next) await sim.until(() => held.length > 0);
  };
  const appending = slow.kv.with({ timeoutMs: 20_000 }).stream('s').append(['late']);
  await sim.until(() => held.length > 0);
  await kv.stream('s').delete();
  await between();
  await release('get');
  return () => release(undefined).then(() => appending);
}

const sum = (sizes: number[]) => sizes.reduce((total, size) => total + size, 0);

test.each(NEXT_LIVES)('an append that a deletion overtakes follows the next life %j', (sizes) =>
  scene(async (kv, sim) => {
    const result = await overtake(kv, sim, sizes, (slow) => slow.stream('s').append(['late']));
    expect(result).toEqual({ appended: true, length: sum(sizes) + 1 });
    expect(await eventsOf(kv.stream('s').read({ from: 0 }))).toEqual([...upTo(sum(sizes)), 'late']);
  })(),
);

test(
  'an append that expects the length of the deleted stream appends nothing',
  scene(async (kv, sim) => {
    const result = await overtake(kv, sim, [], (slow) =>
      slow.stream('s').append([3], { expected: 3 }),
    );
    expect([result, await kv.count('')]).toEqual([{ appended: false, length: 0 }, 0]);
  }),
);

test(
  'an append that a deletion overtakes follows a next life that is already trimmed',
  scene(async (kv, sim) => {
    const finish = await leaveLateCommit(kv, sim, async () => {
      await fill(kv.stream('s'), 1, 1);
      await kv.stream('s').trim({ keepLast: 1 });
    });
    await finish();
    expect(await eventsOf(kv.stream('s').read())).toEqual([1, 'late']);
  }),
);

describe.each(Object.entries(TRANSACTIONS))('%s that a deletion overtakes', (_, commit) => {
  test.each(NEXT_LIVES)('says that its events are lost, and spares the next life %j', (sizes) =>
    scene(async (kv, sim) => {
      await expect(overtake(kv, sim, sizes, commit)).rejects.toMatchObject({
        code: 'REFUSED',
        outcome: 'unknown',
        message: expect.stringContaining('has committed'),
      });
      expect(await kv.get('paid')).toBe('yes');
      await kv.stream('s').append(['late']);
      expect(await eventsOf(kv.stream('s').read())).toEqual([...upTo(sum(sizes)), 'late']);
    })(),
  );
});

test(
  'an append behind a late commit makes both readable, without waiting for the other writer',
  scene(async (kv, sim) => {
    const finish = await leaveLateCommit(kv, sim, async () => {});
    expect(await kv.stream('s').append(['next'])).toEqual({ appended: true, length: 5 });
    expect(await eventsOf(kv.stream('s').read())).toEqual(['late', 'next']);
    expect(await finish()).toEqual({ appended: true, length: 4 });
    expect(await eventsOf(kv.stream('s').read())).toEqual(['late', 'next']);
  }),
);

test.each([false, true])(
  'a late commit makes no consumer repeat an event of the next life (has a position: %s)',
  (hasPosition) =>
    scene(async (kv, sim) => {
      const seen: unknown[] = [];
      const start = () =>
        kv.stream('s').consume('c', { handle: ({ event }) => seen.push(event), onError() {} });
      const finish = await leaveLateCommit(kv, sim, async () => {
        await kv.stream('s').append(['a']);
        if (!hasPosition) return;
        await using first = start();
        await untilLag(sim, first);
      });
      await using consumer = start();
      await sim.sleep(500);
      await finish();
      await untilLag(sim, consumer);
      expect(seen).toEqual(['a', 'late']);
    })(),
);

test(
  'another deletion removes a late commit that its writer has left behind the next life',
  scene(async (kv, sim) => {
    await leaveLateCommit(kv, sim, () => kv.stream('s').append(['a']));
    const appending = kv.with({ timeoutMs: 500 }).stream('s').append(['b']);
    await expect(appending).rejects.toMatchObject({ code: 'TIMED_OUT' });
    await kv.stream('s').delete();
    await kv.stream('s').append(['c']);
    expect(await eventsOf(kv.stream('s').read({ from: 0 }))).toEqual(['c']);
  }),
);

test(
  'an append succeeds although its check gets no answer',
  scene(async (kv, sim) => {
    await fill(kv.stream('s'), 1, 1);
    const blind = await holding(sim, () => false, FIRST_KEY);
    expect(await blind.kv.stream('s').append([2])).toEqual({ appended: true, length: 3 });
  }),
);

test.each(upTo(6))(
  'writers that race with a deletion leave a readable stream with all later events (seed %i)',
  (seed) =>
    scene(async (kv, sim) => {
      const random = createStream(seed, 'late appends');
      await fill(kv.stream('s'), ...upTo(1 + (seed % 3)).fill(1));
      const later: string[] = [];
      let [isOpen, isDeleted] = [false, false];
      let heldCount = 0;
      const writers = upTo(3).map(async (n) => {
        const client = await clientOn(sim, `w${n}`, (call, link) => {
          if (!isOpen && writesKey(call, '#at/')) heldCount++;
          const mayGo = () => isOpen || !writesKey(call, '#at/');
          void sim
            .until(mayGo)
            .then(() => sim.sleep(random.below(15)))
            .then(() => link.send(call));
        });
        // One writer begins only when the name is free again.
        if (n === 0) await sim.until(() => isOpen);
        for (const count of upTo(4)) {
          if (isDeleted) later.push(`${n}.${count}`);
          await client.kv.stream('s').append([`${n}.${count}`]);
        }
      });
      await sim.until(() => heldCount >= 2);
      await kv.stream('s').delete();
      isOpen = isDeleted = true;
      await Promise.all(writers);
      const events = (await all(kv.stream('s').read())).map(({ event }) => event);
      expect(events).toEqual(expect.arrayContaining(later));
      expect(new Set(events).size).toBe(events.length);
    })(),
);
