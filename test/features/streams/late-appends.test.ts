// Tests appends that are in flight while their stream is deleted, and are stored afterward. The
// commit of such an append is *stale* if the stream has been created again, and readers must skip
// it. Otherwise it is *orphaned*, and the stream looks as if it was trimmed up to that commit.
//
// A *commit* is the key `stream/NAME/#at/POSITION` that holds the events of one append, and the
// life id of its stream. The trim point is under `#at-oldest`. `appendCommits(stream, 2, 1)` makes
// appends of two events and one event, numbered from 0. `startHeldClient` starts a client whose
// matching calls are held until `release`, and `waitForLag` waits until a consumer has caught up.

import { describe, expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { connect, StreamTrimmedError, type Kv, type Stream } from '../../../src/index.js';
import { createStream } from '../../sim/world/seed.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import {
  eventsOf,
  appendCommits,
  startHeldClient,
  withThreeNodes,
  waitForLag,
  writesKey,
} from './helpers.js';

type Write = (kv: Kv<string>, event: string) => Promise<unknown>;

const keyAt = (position: number) => `stream/s/#at/${formatSortable(position)}`;
const sum = (sizes: number[]) => sizes.reduce((total, size) => total + size, 0);

const append: Write = (kv, event) => kv.stream('s').append([event]);
const appendInCallback: Write = (kv, event) =>
  kv.transaction((tx) => tx.append(kv.stream('s'), [event]));

/** Appends as release 0.10.0 does: after the last key, without checking whether that is stale. */
const appendUnchecked: Write = async (kv, event) => {
  const [last] = await all(kv.scan({ prefix: 'stream/s/#at/', reverse: true, limit: 1 }));
  const { events, life } = JSON.parse(last?.value ?? '') as { events: unknown[]; life: string };
  const key = keyAt(Number(last?.keyText.slice(-16)) + events.length);
  const value = JSON.stringify({ events: [event], life });
  expect(await kv.cas(key, { expect: 'absent' }, value)).toMatchObject({ swapped: true });
};

const WRITES: [string, Write][] = [
  ['an append', append],
  ['an append in a callback transaction', appendInCallback],
  [
    'an append in a conditional transaction',
    (kv, event) => kv.transaction().append(kv.stream('s'), [event]).commit(),
  ],
  ['an append of 0.10.0', appendUnchecked],
];

/** Lets `write` find the stream's end, and holds its commit. Returns a function that sends it. */
async function startHeldWrite(sim: SimCluster, write: Write, event: string) {
  const slow = await startHeldClient(sim, (call) => writesKey(call, '#at/'));
  const writing = write(slow.kv, event);
  await slow.untilHeld();
  return () => (slow.release(), writing);
}

/**
 * Starts to append 'late' at position 3, deletes the stream, creates it again with commits of the
 * given sizes (if any), and only then lets the append finish.
 */
async function appendAcrossDeletion(
  kv: Kv<string>,
  sim: SimCluster,
  newCommitSizes: number[],
  write = append,
) {
  await appendCommits(kv.stream('s'), 2, 1);
  const finishWrite = await startHeldWrite(sim, write, 'late');
  await kv.stream('s').delete();
  await appendCommits(kv.stream('s'), ...newCommitSizes);
  await finishWrite();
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

describe.each(WRITES)('%s that is stored after a deletion', (_, write) => {
  test('becomes the only event of the stream, and later appends follow it', () =>
    withThreeNodes(async (kv, sim) => {
      await appendAcrossDeletion(kv, sim, [], write);
      await expectEvents(kv, ['late'], /* oldest */ 3);
      await expect(all(kv.stream('s').read({ from: 0 }))).rejects.toThrow(StreamTrimmedError);
      await write(kv, 'next');
      // A current append records the trim point of an orphaned commit. That of 0.10.0 does not.
      if (write === appendUnchecked) await kv.stream('s').trim({ before: 3 });
      expect(await kv.stream('s').append([0], { expected: 0 })).toMatchObject({ appended: false });
      await expectEvents(kv, ['late', 'next'], /* oldest */ 3);
    }));

  // Position 3 is after a gap, at the end, inside the last commit, or inside an earlier commit.
  test.each([[[1]], [[1, 2]], [[2, 3]], [[2, 3, 1]]])(
    'is not part of a new stream with commits of the sizes %j',
    (sizes) =>
      withThreeNodes(async (kv, sim) => {
        await appendAcrossDeletion(kv, sim, sizes, write);
        const events = upTo(sum(sizes));
        await expectEvents(kv, events);
        await (write === appendUnchecked ? append : write)(kv, 'next');
        await expectEvents(kv, [...events, 'next']);
        await kv.stream('s').delete();
        expect(await kv.count('')).toBe(0);
      }),
  );
});

test('a stale commit is skipped even if the new stream was created after it, or is trimmed', () =>
  withThreeNodes(async (kv, sim) => {
    await appendAcrossDeletion(kv, sim, []);
    for (const expected of [0, 1]) await kv.stream('s').append([expected], { expected });
    await expectEvents(kv, [0, 1]);
    await kv.stream('s').delete();
    await appendCommits(kv.stream('s'), 2, 1);
    const finishWrite = await startHeldWrite(sim, append, 'late');
    await kv.stream('s').delete();
    await appendCommits(kv.stream('s'), 1, 1);
    await kv.stream('s').trim({ keepLast: 1 });
    await finishWrite();
    await expectEvents(kv, [1], /* oldest */ 1);
    await append(kv, 'next');
    await expectEvents(kv, [1, 'next'], /* oldest */ 1);
  }));

test('a stale commit is skipped even if it fills a whole page of a scan', () =>
  withThreeNodes(async (kv, sim) => {
    // The event is almost 1 MiB.
    await appendAcrossDeletion(kv, sim, [1], (slow) => append(slow, 'x'.repeat(1_048_000)));
    await append(kv, 'next');
    await expectEvents(kv, [0, 'next']);
  }));

test('an append moves a stale commit away even if that is too large for a transaction', async () => {
  await using cluster = await InProcessCluster.start(1, { flags: { 'max-value-bytes': 2 ** 21 } });
  await using kv = await connect({ endpoints: cluster.endpoints });
  await appendCommits(kv.stream('s'), 1);
  const late = JSON.stringify({ events: ['x'.repeat(2 ** 20)], life: '0123456789abcdef' });
  await kv.put(keyAt(3), late);
  await append(kv, 'next');
  expect(await eventsOf(kv.stream('s').read())).toEqual([0, 'next']);
  // A stale commit is moved to this key, which is named after the position at which it ends.
  expect(await kv.get(`stream/s/#consumer/#${formatSortable(4)}`)).toBe(late);
});

test.each(WRITES.slice(0, 3))(
  '%s fails with the outcome none if its repair of the stream gets no response',
  (_, write) =>
    withThreeNodes(async (kv, sim) => {
      await appendAcrossDeletion(kv, sim, []);
      // The repair is the write of the trim point. From then on, no response reaches the client,
      // whose host number is `shape.nodes`.
      const { network, nodes, shape } = sim.world;
      const client = await startClient(sim, 'c', (call, link) => {
        link.send(call);
        if (writesKey(call, '#at-oldest'))
          for (const { host } of nodes) network.cut(host, shape.nodes);
      });
      const failure = { code: 'TIMED_OUT', outcome: 'none', requestId: undefined };
      await expect(write(client.kv, 'next')).rejects.toMatchObject(failure);
      for (const { host } of nodes) network.uncut(host, shape.nodes);
      await expectEvents(kv, ['late'], /* oldest */ 3);
    }),
);

test('an append does not trim a stream that has gaps, so the missing commits can be restored', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number>('s');
    await appendCommits(stream, 1, 1, 1, 1);
    const saved = [await kv.get(keyAt(0)), await kv.get(keyAt(2))] as [string, string];
    for (const position of [0, 2]) await kv.delete(keyAt(position));
    await stream.append([4]);
    expect(await stream.trim({ keepLast: 100 })).toEqual({ removed: 0, oldest: 0 });
    await kv.put(keyAt(0), saved[0]);
    await kv.put(keyAt(2), saved[1]);
    await expectEvents(kv, upTo(5));
  }));

test('consecutive commits of a deleted stream stay readable after it is created again', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number>('s');
    await appendCommits(stream, 2, 1, 1);
    await kv.delete(keyAt(0));
    await stream.append([0], { expected: 0 });
    expect(await eventsOf(stream.read({ from: 2 }))).toEqual([2, 3]);
    await stream.redact(2, -1);
    expect(await eventsOf(stream.read({ from: 2 }))).toEqual([-1, 3]);
  }));

test('deleting the new stream removes a stale commit too', () =>
  withThreeNodes(async (kv, sim) => {
    await appendAcrossDeletion(kv, sim, [1]);
    await kv.stream('s').delete();
    expect(await kv.count('')).toBe(0);
  }));

test('an append that loses its position to a stale commit goes to the end of the new stream', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 2, 1);
    const [first, second] = [
      await startHeldWrite(sim, append, 'a'),
      await startHeldWrite(sim, append, 'b'),
    ];
    await kv.stream('s').delete();
    await appendCommits(kv.stream('s'), 1);
    await first();
    expect(await second()).toEqual({ appended: true, length: 2 });
    await expectEvents(kv, [0, 'b']);
  }));

test.each([false, true])(
  'an append of 0.10.0 that follows a stale commit is not lost (that commit is moved first: %s)',
  (isMovedFirst) =>
    withThreeNodes(async (kv, sim) => {
      await appendAcrossDeletion(kv, sim, [1]);
      const finishWrite = await startHeldWrite(sim, appendUnchecked, 'old');
      if (isMovedFirst) await append(kv, 'new');
      await finishWrite();
      await append(kv, 'last');
      expect(await eventsOf(kv.stream('s').read({ from: 4 }))).toEqual(['old', 'last']);
      // The old append has left a gap before position 4, which a read from the start reports.
      await expect(all(kv.stream('s').read())).rejects.toThrow('was deleted');
    }),
);

test.each([
  ['with a life id', { life: '0123456789abcdef' }],
  ['without a life id', {}],
])('a last commit %s is kept if the earlier commits are deleted manually', (_, fields) =>
  withThreeNodes(async (kv) => {
    await kv.put(keyAt(7), JSON.stringify({ events: ['kept'], ...fields }));
    expect(await kv.stream('s').append(['next'])).toEqual({ appended: true, length: 9 });
    expect(await eventsOf(kv.stream('s').read({ from: 7 }))).toEqual(['kept', 'next']);
  }),
);

test.each([[[1]], [[1, 2]]])(
  'a running consumer and watch skip a stale commit that follows commits of the sizes %j',
  (sizes) =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 2, 1);
      const finishWrite = await startHeldWrite(sim, append, 'late');
      await kv.stream('s').delete();
      await appendCommits(kv.stream('s'), ...sizes);
      const events = [...upTo(sum(sizes)), 'next'];
      const watching = watchSome(kv.stream('s'), events.length);
      await using consumer = consume(kv);
      await waitForLag(sim, consumer);
      await finishWrite();
      await sim.sleep(500);
      await append(kv, 'next');
      await waitForLag(sim, consumer);
      expect([consumer.seen, consumer.errors, await watching]).toEqual([events, [], events]);
    }),
);

test('a consumer waits for the events before an orphaned commit, which a restore may bring back', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1, 1);
    const first = (await kv.get(keyAt(0))) as string;
    await kv.delete(keyAt(0));
    await using consumer = consume(kv);
    await sim.sleep(500);
    expect(await consumer.status()).toMatchObject({ lag: 0, failing: 0 });
    await kv.put(keyAt(0), first);
    await waitForLag(sim, consumer);
    expect([consumer.seen, consumer.errors]).toEqual([[0, 1], []]);
  }));

test.each<[string, (stream: Stream<unknown>) => Promise<unknown>]>([
  ['one commit', (stream) => stream.append([0])],
  ['several commits', (stream) => appendCommits(stream as Stream<number>, 2, 1, 3)],
  [
    'large commits',
    async (stream) => {
      for (const _ of upTo(2)) await stream.append(['x'.repeat(400_000)]);
    },
  ],
  [
    'trimmed commits',
    (stream) =>
      appendCommits(stream as Stream<number>, 1, 1, 1).then(() => stream.trim({ keepLast: 1 })),
  ],
])('calls on a stream of %s need no extra request to check for stale commits', (_, prepare) =>
  withThreeNodes(async (kv, sim) => {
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
  }),
);

test('an append that loses four races scans for the end of the stream only twice', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1);
    let losses = 0;
    const client = await startClient(sim, 'c', (call, link) => {
      const winning = losses++ < 4 ? append(kv, 'winner') : Promise.resolve();
      void winning.then(() => link.send(call));
    });
    const scans = connectionOf(client.kv).map.nodes.map(({ link }) => vi.spyOn(link, 'fetchPage'));
    expect(await append(client.kv, 'loser')).toEqual({ appended: true, length: 6 });
    expect(scans.flatMap(({ mock }) => mock.calls)).toHaveLength(2);
  }));

test.each(upTo(Number(process.env['LATE_APPEND_SEEDS'] ?? 6)))(
  'writers that race with a deletion leave a readable stream with all later events (seed %i)',
  (seed) =>
    withThreeNodes(async (kv, sim) => {
      const random = createStream(seed, 'late appends');
      const stream = kv.stream('s');
      await appendCommits(
        kv.stream('s'),
        ...upTo(1 + random.below(4)).map(() => 1 + random.below(2)),
      );
      await using consumer = consume(kv);
      const mustSurvive: string[] = [];
      let [isOpen, isDeleted, heldCount] = [false, false, 0];
      // The writes are held until `isOpen`. Writer 3 crashes just after it has sent its first
      // write.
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
            process.kill(/* lostInFlight */ false);
            hasCrashed = true;
          })();
        });
        const write = async (): Promise<void> => {
          // Writer 0 begins only after the others are let through, and may expect an empty stream.
          if (n === 0) await sim.until(() => isOpen);
          if (n === 0 && random.chance(0.5)) {
            const { appended } = await own.stream('s').append(['first'], { expected: 0 });
            if (appended) mustSurvive.push('first');
          }
          for (const count of upTo(3)) {
            const events = upTo(1 + random.below(3)).map((index) => `${n}.${count}.${index}`);
            const isLater = isDeleted;
            await (random.chance(0.7)
              ? own.stream('s').append(events)
              : own.transaction((tx) => tx.append(own.stream('s'), events)));
            if (isLater) mustSurvive.push(...events);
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
      expect(events).toEqual(expect.arrayContaining(mustSurvive));
      expect(new Set(events).size).toBe(events.length);
      expect(await eventsOf(stream.read({ reverse: true }))).toEqual(events.toReversed());
      await waitForLag(sim, consumer);
      expect(consumer.seen.filter((event) => events.includes(event))).toEqual(events);
    }),
);
