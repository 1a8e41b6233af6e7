import { describe, expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { connect, StreamTrimmedError, type Kv, type Stream } from '../../../src/index.js';
import { createStream } from '../../sim/world/seed.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import { eventsOf, fill, holding, scene, untilLag, writesKey } from './helpers.js';

type Write = (kv: Kv<string>, event: string) => Promise<unknown>;

const keyAt = (position: number) => `stream/s/#at/${formatSortable(position)}`;
const sum = (sizes: number[]) => sizes.reduce((total, size) => total + size, 0);

const append: Write = (kv, event) => kv.stream('s').append([event]);
const appendInCallback: Write = (kv, event) =>
  kv.transaction((tx) => tx.append(kv.stream('s'), [event]));

/** Appends as 0.10.0 does: behind the last key, whatever lies before it. */
const appendUnchecked: Write = async (kv, event) => {
  const [last] = await all(kv.scan({ prefix: 'stream/s/#at/', reverse: true, limit: 1 }));
  const { events, life } = JSON.parse(last?.value ?? '') as { events: unknown[]; life: string };
  const key = keyAt(Number(last?.keyText.slice(-16)) + events.length);
  const value = JSON.stringify({ events: [event], life });
  expect(await kv.cas(key, { expect: 'absent' }, value)).toMatchObject({ swapped: true });
};

const WRITES: [string, Write][] = [
  ['an append', append],
  ['a callback', appendInCallback],
  ['a transaction', (kv, event) => kv.transaction().append(kv.stream('s'), [event]).commit()],
  ['an append of 0.10.0', appendUnchecked],
];

/** Lets `write` find the end of the stream. The result lets its commit land. */
async function begin(sim: SimCluster, write: Write, event: string) {
  const slow = await holding(sim, (call) => writesKey(call, '#at/'));
  const writing = write(slow.kv, event);
  await slow.untilHeld();
  return () => (slow.release(), writing);
}

/** Lands a commit at 3, after its stream was replaced by one with commits of these sizes. */
async function landLate(kv: Kv<string>, sim: SimCluster, nextLife: number[], write = append) {
  await fill(kv.stream('s'), 2, 1);
  const land = await begin(sim, write, 'late');
  await kv.stream('s').delete();
  await fill(kv.stream('s'), ...nextLife);
  await land();
}

/** Checks each way of reading a stream whose events start at `oldest`. */
async function expectEvents(kv: Kv<string>, events: unknown[], oldest = 0): Promise<void> {
  const stream = kv.stream('s');
  const length = oldest + events.length;
  expect(await stream.length()).toBe(length);
  expect(await all(kv.streams('').list())).toEqual([{ name: 's', oldest, length }]);
  expect(await eventsOf(stream.read())).toEqual(events);
  expect(await eventsOf(stream.read({ reverse: true }))).toEqual(events.toReversed());
  expect(await eventsOf(stream.read({ reverse: true, limit: 1 }))).toEqual(events.slice(-1));
  for (const [index, event] of events.entries()) {
    const from = oldest + index;
    expect(await eventsOf(stream.read({ from }))).toEqual(events.slice(index));
    expect(await eventsOf(stream.read({ from, reverse: true, limit: 1 }))).toEqual([event]);
  }
  expect(await watchSome(stream, events.length)).toEqual(events);
}

async function watchSome(stream: Stream<unknown>, count: number): Promise<unknown[]> {
  const events: unknown[] = [];
  for await (const { event } of stream.watch()) if (events.push(event) === count) break;
  return events;
}

function consume(kv: Kv<string>) {
  const [seen, errors]: [unknown[], unknown[]] = [[], []];
  const consumer = kv.stream('s').consume('c', {
    handle: ({ event }) => seen.push(event),
    onError: (error) => void errors.push(error),
  });
  return Object.assign(consumer, { seen, errors });
}

describe.each(WRITES)('%s that lands after a deletion', (_, write) => {
  test(
    'is all that the stream has, and later appends follow it',
    scene(async (kv, sim) => {
      await landLate(kv, sim, [], write);
      await expectEvents(kv, ['late'], 3);
      await expect(all(kv.stream('s').read({ from: 0 }))).rejects.toThrow(StreamTrimmedError);
      await write(kv, 'next');
      if (write === appendUnchecked) await kv.stream('s').trim({ before: 3 });
      expect(await kv.stream('s').append([0], { expected: 0 })).toMatchObject({ appended: false });
      await expectEvents(kv, ['late', 'next'], 3);
    }),
  );

  // The late commit lies behind a gap, at the end, inside the last commit, or inside an earlier one.
  test.each([[[1]], [[1, 2]], [[2, 3]], [[2, 3, 1]]])('is no part of the next life %j', (sizes) =>
    scene(async (kv, sim) => {
      await landLate(kv, sim, sizes, write);
      const events = upTo(sum(sizes));
      await expectEvents(kv, events);
      await (write === appendUnchecked ? append : write)(kv, 'next');
      await expectEvents(kv, [...events, 'next']);
      await kv.stream('s').delete();
      expect(await kv.count('')).toBe(0);
    })(),
  );
});

test(
  'a late commit is no part of a next life that begins after it, or that is trimmed',
  scene(async (kv, sim) => {
    await landLate(kv, sim, []);
    for (const expected of [0, 1]) await kv.stream('s').append([expected], { expected });
    await expectEvents(kv, [0, 1]);
    await kv.stream('s').delete();
    await fill(kv.stream('s'), 2, 1);
    const land = await begin(sim, append, 'late');
    await kv.stream('s').delete();
    await fill(kv.stream('s'), 1, 1);
    await kv.stream('s').trim({ keepLast: 1 });
    await land();
    await expectEvents(kv, [1], 1);
    await append(kv, 'next');
    await expectEvents(kv, [1, 'next'], 1);
  }),
);

test(
  'a late commit that fills a whole page is no part of the next life',
  scene(async (kv, sim) => {
    await landLate(kv, sim, [1], (slow) => append(slow, 'x'.repeat(1_048_000)));
    await append(kv, 'next');
    await expectEvents(kv, [0, 'next']);
  }),
);

test('a late commit that exceeds a transaction is set aside too', async () => {
  await using cluster = await InProcessCluster.start(1, { flags: { 'max-value-bytes': 2 ** 21 } });
  await using kv = await connect({ endpoints: cluster.endpoints });
  await fill(kv.stream('s'), 1);
  const late = JSON.stringify({ events: ['x'.repeat(2 ** 20)], life: '0123456789abcdef' });
  await kv.put(keyAt(3), late);
  await append(kv, 'next');
  expect(await eventsOf(kv.stream('s').read())).toEqual([0, 'next']);
  expect(await kv.get(`stream/s/#consumer/#${formatSortable(4)}`)).toBe(late);
});

test.each(WRITES.slice(0, 3))('%s whose repair gets no response has had no effect', (_, write) =>
  scene(async (kv, sim) => {
    await landLate(kv, sim, []);
    const { network, nodes, shape } = sim.world;
    const client = await startClient(sim, 'c', (call, link) => {
      link.send(call);
      if (writesKey(call, '#at-oldest'))
        for (const { host } of nodes) network.cut(host, shape.nodes);
    });
    const failure = { code: 'TIMED_OUT', outcome: 'none', requestId: undefined };
    await expect(write(client.kv, 'next')).rejects.toMatchObject(failure);
    for (const { host } of nodes) network.uncut(host, shape.nodes);
    await expectEvents(kv, ['late'], 3);
  })(),
);

test(
  'an append trims no commit that lies before a gap',
  scene(async (kv) => {
    const stream = kv.stream<number>('s');
    await fill(stream, 1, 1, 1, 1);
    const saved = [await kv.get(keyAt(0)), await kv.get(keyAt(2))] as [string, string];
    for (const position of [0, 2]) await kv.delete(keyAt(position));
    await stream.append([4]);
    expect(await stream.trim({ keepLast: 100 })).toEqual({ removed: 0, oldest: 0 });
    await kv.put(keyAt(0), saved[0]);
    await kv.put(keyAt(2), saved[1]);
    await expectEvents(kv, upTo(5));
  }),
);

test(
  'the first of several commits in a row stays readable behind a new life',
  scene(async (kv) => {
    const stream = kv.stream<number>('s');
    await fill(stream, 2, 1, 1);
    await kv.delete(keyAt(0));
    await stream.append([0], { expected: 0 });
    expect(await eventsOf(stream.read({ from: 2 }))).toEqual([2, 3]);
    await stream.redact(2, -1);
    expect(await eventsOf(stream.read({ from: 2 }))).toEqual([-1, 3]);
  }),
);

test(
  'another deletion removes a late commit together with the next life',
  scene(async (kv, sim) => {
    await landLate(kv, sim, [1]);
    await kv.stream('s').delete();
    expect(await kv.count('')).toBe(0);
  }),
);

test(
  'an append that loses to a late commit goes to the next life',
  scene(async (kv, sim) => {
    await fill(kv.stream('s'), 2, 1);
    const [first, second] = [await begin(sim, append, 'a'), await begin(sim, append, 'b')];
    await kv.stream('s').delete();
    await fill(kv.stream('s'), 1);
    await first();
    expect(await second()).toEqual({ appended: true, length: 2 });
    await expectEvents(kv, [0, 'b']);
  }),
);

test.each([false, true])(
  'an append of 0.10.0 behind a late commit stays (the late one is set aside first: %s)',
  (isSetAside) =>
    scene(async (kv, sim) => {
      await landLate(kv, sim, [1]);
      const land = await begin(sim, appendUnchecked, 'old');
      if (isSetAside) await append(kv, 'new');
      await land();
      await append(kv, 'last');
      expect(await eventsOf(kv.stream('s').read({ from: 4 }))).toEqual(['old', 'last']);
      await expect(all(kv.stream('s').read())).rejects.toThrow('was deleted');
    })(),
);

test.each([
  ['has a life', { life: '0123456789abcdef' }],
  ['has no life', {}],
])('the last commit of a stream that %s stays if the others are deleted by hand', (_, fields) =>
  scene(async (kv) => {
    await kv.put(keyAt(7), JSON.stringify({ events: ['kept'], ...fields }));
    expect(await kv.stream('s').append(['next'])).toEqual({ appended: true, length: 9 });
    expect(await eventsOf(kv.stream('s').read({ from: 7 }))).toEqual(['kept', 'next']);
  })(),
);

test.each([[[1]], [[1, 2]]])(
  'a running consumer and watch ignore a late commit behind %j',
  (sizes) =>
    scene(async (kv, sim) => {
      await fill(kv.stream('s'), 2, 1);
      const land = await begin(sim, append, 'late');
      await kv.stream('s').delete();
      await fill(kv.stream('s'), ...sizes);
      const events = [...upTo(sum(sizes)), 'next'];
      const watching = watchSome(kv.stream('s'), events.length);
      await using consumer = consume(kv);
      await untilLag(sim, consumer);
      await land();
      await sim.sleep(500);
      await append(kv, 'next');
      await untilLag(sim, consumer);
      expect([consumer.seen, consumer.errors, await watching]).toEqual([events, [], events]);
    })(),
);

test(
  'a consumer waits for the events before a stranded commit, which a restore may bring',
  scene(async (kv, sim) => {
    await fill(kv.stream('s'), 1, 1);
    const first = (await kv.get(keyAt(0))) as string;
    await kv.delete(keyAt(0));
    await using consumer = consume(kv);
    await sim.sleep(500);
    expect(await consumer.status()).toMatchObject({ lag: 0, failing: 0 });
    await kv.put(keyAt(0), first);
    await untilLag(sim, consumer);
    expect([consumer.seen, consumer.errors]).toEqual([[0, 1], []]);
  }),
);

test.each<[string, (stream: Stream<unknown>) => Promise<unknown>]>([
  ['one commit', (stream) => stream.append([0])],
  ['several commits', (stream) => fill(stream as Stream<number>, 2, 1, 3)],
  [
    'large commits',
    async (stream) => {
      for (const _ of upTo(2)) await stream.append(['x'.repeat(400_000)]);
    },
  ],
  [
    'trimmed commits',
    (stream) => fill(stream as Stream<number>, 1, 1, 1).then(() => stream.trim({ keepLast: 1 })),
  ],
])('calls on a stream of %s make no request to look for late commits', (_, prepare) =>
  scene(async (kv, sim) => {
    await prepare(kv.stream('s'));
    const requests: string[] = [];
    const client = await startClient(sim, 'c', (call, link) => {
      requests.push(call.kind);
      link.send(call);
    });
    for (const { link } of connectionOf(client.kv).map.nodes) {
      const fetchPage = link.fetchPage.bind(link);
      link.fetchPage = (request, signal) => (requests.push('scan'), fetchPage(request, signal));
    }
    const count = (call: Promise<unknown>) => call.then(() => requests.splice(0).join(' '));
    const stream = client.kv.stream('s');
    expect(await count(stream.length())).toBe('scan');
    expect(await count(all(stream.read({ reverse: true, limit: 1 })))).toBe('get scan');
    expect(await count(stream.append(['a']))).toBe('scan put');
    expect(await count(appendInCallback(client.kv, 'b'))).toMatch(/^scan (put|commit)$/);
    const from = (await kv.stream('s').length()) - 1;
    expect(await count(all(stream.read({ from })))).toBe('scan scan');
  })(),
);

test(
  'an append that keeps losing races finds the end again only once',
  scene(async (kv, sim) => {
    await fill(kv.stream('s'), 1);
    let losses = 0;
    const client = await startClient(sim, 'c', (call, link) => {
      const winning = losses++ < 4 ? append(kv, 'winner') : Promise.resolve();
      void winning.then(() => link.send(call));
    });
    const scans = connectionOf(client.kv).map.nodes.map(({ link }) => vi.spyOn(link, 'fetchPage'));
    expect(await append(client.kv, 'loser')).toEqual({ appended: true, length: 6 });
    expect(scans.flatMap(({ mock }) => mock.calls)).toHaveLength(2);
  }),
);

test.each(upTo(Number(process.env['LATE_APPEND_SEEDS'] ?? 6)))(
  'writers that race with a deletion leave a readable stream with all later events (seed %i)',
  (seed) =>
    scene(async (kv, sim) => {
      const random = createStream(seed, 'late appends');
      const stream = kv.stream('s');
      await fill(kv.stream('s'), ...upTo(1 + random.below(4)).map(() => 1 + random.below(2)));
      await using consumer = consume(kv);
      const later: string[] = [];
      let [isOpen, isDeleted, heldCount] = [false, false, 0];
      const writers = upTo(4).map(async (n) => {
        let hasCrashed = false;
        const { kv: own, process } = await startClient(sim, `w${n}`, (call, link) => {
          const isWrite = writesKey(call, '#at/');
          if (!isOpen && isWrite) heldCount++;
          void (async () => {
            await sim.until(() => isOpen || !isWrite);
            await sim.sleep(random.below(15));
            link.send(call);
            if (n !== 3 || !isWrite) return;
            await sim.sleep(random.below(3));
            process.kill(false);
            hasCrashed = true;
          })();
        });
        const write = async (): Promise<void> => {
          // One writer begins only when the name is free again, and may insist on creating it.
          if (n === 0) await sim.until(() => isOpen);
          if (n === 0 && random.chance(0.5)) {
            const { appended } = await own.stream('s').append(['first'], { expected: 0 });
            if (appended) later.push('first');
          }
          for (const count of upTo(3)) {
            const events = upTo(1 + random.below(3)).map((index) => `${n}.${count}.${index}`);
            const isLater = isDeleted;
            await (random.chance(0.7)
              ? own.stream('s').append(events)
              : own.transaction((tx) => tx.append(own.stream('s'), events)));
            if (isLater) later.push(...events);
          }
        };
        await (n === 3 ? Promise.race([write(), sim.until(() => hasCrashed)]) : write());
      });
      await sim.until(() => heldCount >= 3);
      await sim.sleep(random.below(30));
      const deleting = stream.delete().then(() => (isDeleted = true));
      await (random.chance(0.7) ? deleting : sim.sleep(random.below(10)));
      isOpen = true;
      await deleting.catch((error: unknown) => expect(error).toMatchObject({ code: 'REFUSED' }));
      await Promise.all(writers);
      await sim.sleep(2_000);
      const events = await eventsOf(stream.read());
      expect(events).toEqual(expect.arrayContaining(later));
      expect(new Set(events).size).toBe(events.length);
      expect(await eventsOf(stream.read({ reverse: true }))).toEqual(events.toReversed());
      await untilLag(sim, consumer);
      expect(consumer.seen.filter((event) => events.includes(event))).toEqual(events);
    })(),
);
