// Runs each kind of call while its stream is deleted or purged: between any two of its requests, and
// while the transaction of that change is half applied. No call may damage the stream, report damage,
// or return events that the stream has never had together.

import { describe, expect, test } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { KvError, StreamReplacedError, type Kv, type Stream } from '../../../src/index.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import {
  appendCommits,
  delayIntents,
  eventsOf,
  jumpToHour,
  purge,
  withThreeNodes,
} from './helpers.js';

/** The new events that follow the purge, as commits. Their positions overlap those of the old. */
const NEW_COMMITS = [[], ['a', 'b', 'c', 'de', 'f'], ['abcde', 'f']].map((commits) =>
  commits.map((letters) => letters.split('')),
);
/** No call below makes more requests. */
const MAX_REQUESTS = 7;

async function firstOf(events: AsyncIterable<{ event: unknown }>): Promise<unknown[]> {
  for await (const { event } of events) return [event];
  return [];
}

/** Each call returns the events that it has read, or else nothing. */
const CALLS: Record<string, (stream: Stream<unknown>, kv: Kv<string>) => Promise<unknown>> = {
  append: (stream) => stream.append(['late']).then(() => undefined),
  transaction: (stream, kv) => kv.transaction((tx) => tx.append(stream, ['late'])),
  delete: (stream) => stream.delete(),
  trim: (stream) => stream.trim({ keepLast: 1 }).then(() => undefined),
  snapshot: (stream) => stream.saveSnapshot({ state: 'old', length: 3 }),
  length: (stream) => stream.length().then(() => undefined),
  read: (stream) => eventsOf(stream.read()),
  reverse: async (stream) => (await eventsOf(stream.read({ reverse: true }))).reverse(),
  watch: (stream) => firstOf(stream.watch()),
};

/**
 * Starts a client that holds all requests for a stream from a certain one on. The stream's name ends
 * with the number of the first request that is held.
 */
async function startSteppingClient(sim: SimCluster) {
  const counts = new Map<string, number>();
  let held: (() => void)[] | undefined = [];
  const pass = (key: Uint8Array | undefined, send: () => void): void => {
    const [name = '', step] = /stream\/\w+\/\d\/(\d)/.exec(Buffer.from(key ?? []).toString()) ?? [];
    counts.set(name, (counts.get(name) ?? 0) + 1);
    if (held && (counts.get(name) as number) > Number(step)) held.push(send);
    else send();
  };
  const { kv } = await startClient(sim, 'stepping', (call, link) =>
    pass(Buffer.concat([call.key, call.record]), () => link.send(call)),
  );
  for (const { link } of connectionOf(kv).map.nodes) {
    const fetchPage = link.fetchPage.bind(link);
    link.fetchPage = async (request, signal) => {
      await new Promise<void>((resolve) =>
        pass(request.kind === 'scan' ? request.gte : undefined, resolve),
      );
      return fetchPage(request, signal);
    };
  }
  const release = (): void => {
    for (const send of held ?? []) send();
    held = undefined;
  };
  return { kv: kv.with({ timeoutMs: 15_000 }), release };
}

describe.each([
  ['a purge', true],
  ['a deletion, hours and a purge', false],
])('between any two requests of a call, %s', (_, isDeletedBefore) => {
  test.each(Object.entries(CALLS))('do no harm to %s', (kind, call) =>
    withThreeNodes(async (kv, sim) => {
      const cases = NEW_COMMITS.flatMap((commits, n) =>
        upTo(MAX_REQUESTS).map((step) => ({ name: `${kind}/${n}/${step}`, commits })),
      ).filter(({ commits }) => kind !== 'watch' || commits.length > 0);
      const forEach = (work: (stream: Stream<unknown>, commits: string[][]) => Promise<unknown>) =>
        Promise.all(cases.map(({ name, commits }) => work(kv.stream(name), commits)));
      const deleteAndWait = async (): Promise<void> => {
        await forEach((stream) => stream.delete());
        await jumpToHour(sim, 3);
      };
      await forEach((stream) => appendCommits(stream as Stream<number>, 1, 1, 1));
      if (isDeletedBefore) await deleteAndWait();
      const slow = await startSteppingClient(sim);
      const results = cases.map(({ name }) =>
        call(slow.kv.stream(name), slow.kv).catch((error: unknown) => error),
      );
      await sim.sleep(300);
      if (!isDeletedBefore) await deleteAndWait();
      expect((await purge(kv)).purged).toBeGreaterThan(1);
      await forEach(async (stream, commits) => {
        for (const events of commits) await stream.append(events);
      });
      slow.release();
      const ends = await Promise.all(results);
      for (const [index, { name, commits }] of cases.entries()) {
        const [result, stream] = [ends[index], kv.stream(name)];
        const all = await eventsOf(stream.read());
        const [events, written] = [all.filter((event) => event !== 'late'), commits.flat()];
        if (result instanceof Error) {
          const isExplained =
            result instanceof StreamReplacedError ||
            (result instanceof KvError && (result.code !== 'INVALID_ARGUMENT' || result.field));
          expect(isExplained, `${name}: ${result.message}`).toBeTruthy();
        } else if (Array.isArray(result)) {
          const states = [[], upTo(3), written].map((each) =>
            each.slice(0, kind === 'watch' ? 1 : 9),
          );
          expect(states, name).toContainEqual(result);
        } else if (isDeletedBefore && ['append', 'transaction'].includes(kind)) {
          expect(all, name).toContain('late');
        }
        const kept = { delete: [], trim: written.slice(-1) }[kind] ?? written;
        expect([written, kept], name).toContainEqual(events);
        expect(await eventsOf(stream.read({ reverse: true })), name).toEqual(all.toReversed());
        // A call that begins after the purge cannot tell that its length is old.
        if (!name.endsWith('/0')) expect(await stream.loadSnapshot(), name).toBeUndefined();
        // No trim point of the old stream may hide later events.
        await stream.append(['next']);
        expect(await eventsOf(stream.read()), name).toEqual([...all, 'next']);
      }
    }),
  );
});

describe.each(['deletion', 'purge'])('a %s whose transaction is half applied', (change) => {
  test.each(['#at/0000000000000000', '#at/0000000000000001', '#at-oldest'])(
    'is not taken for damage, whether scans show only its %s, or all but that',
    (key) =>
      withThreeNodes(async (kv, sim) => {
        const calls = Object.entries(CALLS).filter(
          ([kind]) => !['watch', 'snapshot'].includes(kind),
        );
        const cases = calls.flatMap(([kind, call]) =>
          ['only', 'but'].map((part) => ({ stream: kv.stream(`${kind}/${part}`), call })),
        );
        await Promise.all(cases.map(({ stream }) => stream.append([0])));
        const deleteAll = (other: Kv<string>) =>
          Promise.all(
            calls.flatMap(([kind]) =>
              ['only', 'but'].map((part) => other.stream(`${kind}/${part}`).delete()),
            ),
          );
        if (change === 'purge') await deleteAll(kv).then(() => jumpToHour(sim, 3));
        const other = await sim.connect();
        let [heldCount, isHolding] = [0, true];
        delayIntents(
          (name) => isHolding && name.includes(key) !== name.includes('/only/'),
          () => (heldCount++, sim.until(() => !isHolding)),
        );
        const changing = change === 'purge' ? purge(other) : deleteAll(other);
        await sim.until(() => heldCount >= cases.length);
        const results = cases.map(({ stream, call }) => call(stream, kv));
        const settled = Promise.allSettled(results);
        await sim.sleep(100);
        isHolding = false;
        await changing;
        // A read fails if it meets the mark after it has delivered an event.
        const errors = (await settled).flatMap((end) =>
          'reason' in end ? [end.reason as unknown] : [],
        );
        expect(errors.filter((error) => !(error instanceof StreamReplacedError))).toEqual([]);
        for (const { stream } of cases) {
          await stream.append(['next']);
          expect((await eventsOf(stream.read())).join()).toMatch(/^(late,)?next$/);
        }
      }),
  );
});
