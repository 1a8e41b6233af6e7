// Tests of a coordinator's `CommitQueue`, in virtual time and with fake commits. A commit's keys
// are given as one string, such as `a b`.
//
// A commit runs once it has all its keys and a permit of the commit window. `offer` returns the
// commit's `answers`: empty while it is pending, and then its one response, whose `code` is
// undefined for a success.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import type { CoordinatorContext } from '../../../src/coordinator/context.js';
import { DEFAULT_IN_FLIGHT, InFlight } from '../../../src/coordinator/in-flight.js';
import { CommitQueue } from '../../../src/coordinator/transactions/commit-queue.js';
import { MultiStepRequest } from '../../../src/coordinator/transactions/multi-step-request.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import { INITIAL_COMMIT_WINDOW } from '../../../src/core/load/tuning.js';
import type { TransactionItem } from '../../../src/core/transactions/transaction.js';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';
import { sleep } from '../../../src/io/ports/timers.js';
import { getOf } from '../../unit/coordinator/fixture.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const TIMEOUT_MS = 5_000;

/**
 * Creates a queue whose requests have this timeout. With `areSilent`, two of each key's three
 * replicas are silent. `offer` submits a commit.
 */
function createQueue(timeoutMs: number, areSilent = false) {
  const time = createVirtualTime();
  const { clock, timers } = time;
  const inFlight = new InFlight(clock, timers, DEFAULT_IN_FLIGHT);
  const route = {
    peers: [{ local: true }, ...[0, 1].map(() => ({ isSilentOrSuspected: () => areSilent }))],
  };
  const members = [{ isSilentOrSuspected: () => false }];
  const routes = () => ({ members, routes: Array.from({ length: PARTITIONS }, () => route) });
  const context = {
    clock,
    timers,
    inFlight,
    routes,
    counters: { shed: 0 },
  } as unknown as CoordinatorContext;
  const queue = new CommitQueue(context);
  const offer = (keys: string, commit: () => Promise<unknown>) => {
    const operation = getOf(keys, { deadlineMs: clock.monotonicMs() + timeoutMs });
    const items = keys
      .split(' ')
      .map((key) => ({ key: Buffer.from(key) }) as unknown as TransactionItem);
    const request = new MultiStepRequest(context, operation);
    void request.run(() => queue.run(request, items, () => commit().then(() => SUCCESS_RESPONSE)));
    return { request, answers: operation.answers };
  };
  return { time, offer, members };
}

/**
 * Submits the commits at time 0, each as its keys and its duration. Returns when each commit began,
 * or its error code if it never did.
 */
async function measureStartTimes(timeoutMs: number, ...commits: [keys: string, takesMs: number][]) {
  const { time, offer } = createQueue(timeoutMs);
  const startMs = time.clock.monotonicMs();
  const began: number[] = [];
  const offered = commits.map(([keys, takesMs], at) =>
    offer(keys, () => {
      began[at] = time.clock.monotonicMs() - startMs;
      return sleep(time.timers, takesMs);
    }),
  );
  await time.advance(TIMEOUT_MS + 1_000);
  return offered.map(({ answers }, at) => began[at] ?? answers[0]?.code);
}

test('commits that share a key take turns, and others do not wait', async () => {
  const began = await measureStartTimes(TIMEOUT_MS, ['a b', 10], ['b c', 10], ['d', 10], ['b', 10]);
  expect(began).toEqual([0, 10, 0, 20]);
});

test('a later commit does not take a free key from a commit that is first in the queues of all its keys', async () => {
  const began = await measureStartTimes(TIMEOUT_MS, ['a', 10], ['a b', 10], ['b', 500]);
  expect(began).toEqual([0, 10, 20]);
});

test('the backlog of a hot key does not block the other keys of its commits', async () => {
  const began = await measureStartTimes(
    TIMEOUT_MS,
    ['hot a', 10],
    ['hot b', 10],
    ['hot c', 10],
    ['c d', 10],
  );
  expect(began).toEqual([0, 10, 20, 0]);
});

test('a commit of several keys is not starved by commits that keep one of them busy', async () => {
  const later = Array.from({ length: 100 }, (_, n): [string, number] => [n % 2 ? 'a' : 'b', 10]);
  const began = await measureStartTimes(TIMEOUT_MS, ['a', 15], ['a', 10], ['a b', 10], ...later);
  // It waits only for the two earlier commits on `a`.
  expect(began[2]).toBe(25);
});

test('a commit that is canceled while it waits frees the keys that it has reserved', async () => {
  const { time, offer } = createQueue(TIMEOUT_MS);
  offer('a', () => new Promise(() => {}));
  const { request } = offer('a b', async () => {});
  const last = offer('b', async () => {});
  request.cancel();
  await time.runReady();
  expect(last.answers).toEqual([SUCCESS_RESPONSE]);
});

test('running commits never share a key, and the oldest waits only for those that are running', () => {
  const longestMs = 20;
  const commit = fc.record({
    keys: fc.shuffledSubarray(['a', 'b', 'c', 'd', 'e'], { minLength: 1, maxLength: 3 }),
    takesMs: fc.integer({ min: 1, max: longestMs }),
  });
  const property = fc.asyncProperty(
    fc.array(commit, { maxLength: 30, size: 'max' }),
    async (commits) => {
      const offers = commits.map(({ keys, takesMs }): [string, number] => [
        keys.join(' '),
        takesMs,
      ]);
      const began = (await measureStartTimes(TIMEOUT_MS, ...offers)) as number[];
      const runs = commits.map((one, at) => ({ ...one, atMs: began[at] as number }));
      for (const [at, { keys, atMs, takesMs }] of runs.entries()) {
        expect(atMs).toBeLessThanOrEqual(Math.max(0, ...began.slice(0, at)) + longestMs);
        const concurrent = runs
          .slice(0, at)
          .filter((other) => other.atMs < atMs + takesMs && atMs < other.atMs + other.takesMs);
        expect(
          concurrent.flatMap((other) => other.keys).filter((key) => keys.includes(key)),
        ).toEqual([]);
      }
    },
  );
  return fc.assert(property, { seed: 1, numRuns: 50 });
});

test('an overloaded key sheds commits and keeps its rate, and their other keys stay usable', async () => {
  const { time, offer } = createQueue(/* timeoutMs */ 2_000);
  const offered = [];
  // For 3 s, commits arrive four times faster than the hot key can run them, so it can finish 150.
  for (let n = 0; n < 600; n++) {
    offered.push(offer(`hot ${n % 7}`, () => sleep(time.timers, 20)));
    await time.advance(5);
  }
  offered.push(offer('0 1 2 3 4 5 6', async () => {}));
  await time.advance(2_000);
  const codes = offered.map(({ answers }) => answers[0]?.code);
  expect(new Set(codes)).toEqual(new Set([undefined, 'OVERLOADED']));
  expect(codes.filter((code) => code === undefined).length).toBeGreaterThan(150);
  expect(offered.at(-1)?.answers).toEqual([SUCCESS_RESPONSE]);
});

test('a commit that has waited for a key gets a permit before those that came later', async () => {
  const { time, offer } = createQueue(TIMEOUT_MS);
  const begun: string[] = [];
  const begin = (keys: string, takesMs: number) =>
    offer(keys, () => (begun.push(keys), sleep(time.timers, takesMs)));
  begin('a', 10);
  begin('a b', 10);
  await time.advance(1);
  for (let n = 0; n < 100; n++) begin(`${n}`, 20);
  await time.advance(500);
  // When the first commit ends, it frees its own permit and raises the limit by one, before it
  // releases its key. So two later commits still begin first.
  expect(begun.indexOf('a b')).toBe(INITIAL_COMMIT_WINDOW + 2);
});

test('a commit that does not finish delays the next commit on its key by one second', async () => {
  expect(await measureStartTimes(TIMEOUT_MS, ['a', 30_000], ['a', 10], ['a', 10])).toEqual([
    0, 1_000, 1_010,
  ]);
});

test('commits of a burst wait until their deadline, and are not shed', async () => {
  const began = await measureStartTimes(
    /* timeoutMs */ 500,
    ['a', 200],
    ['a', 200],
    ['a', 200],
    ['a', 200],
  );
  expect(began).toEqual([0, 200, 400, 'TIMED_OUT']);
});

test('a canceled commit returns its permit, or stops waiting for one', async () => {
  const { time, offer } = createQueue(TIMEOUT_MS);
  const hanging = Array.from({ length: 300 }, (_, n) => offer(`${n}`, () => new Promise(() => {})));
  const last = offer('last', async () => {});
  await time.advance(100);
  expect(last.answers).toEqual([]);
  for (const { request } of hanging.toReversed()) request.cancel();
  await time.runReady();
  expect(last.answers).toEqual([SUCCESS_RESPONSE]);
});

test('at five times its capacity a node keeps its rate of commits, and none times out', async () => {
  const [capacityPerMs, overloadMs] = [0.5, 12_000];
  const { time, offer } = createQueue(TIMEOUT_MS);
  // The running commits share one processor equally. The map has the fraction of work that each has
  // left.
  const running = new Map<() => void, number>();
  const commit = () => new Promise<void>((resolve) => void running.set(resolve, 1));
  const offered: ReturnType<typeof offer>[] = [];
  /** Counts the commits that have ended with this error code, or successfully. */
  const count = (code?: string): number =>
    offered.filter(({ answers: [answer] }) => answer !== undefined && answer.code === code).length;
  let halfway = 0;
  for (let ms = 0; ms < overloadMs; ms += 10) {
    if (ms === overloadMs / 2) halfway = count();
    while (offered.length < 5 * capacityPerMs * ms)
      offered.push(offer(`${offered.length}`, commit));
    const share = (10 * capacityPerMs) / running.size;
    for (const [end, left] of running) {
      if (left > share) running.set(end, left - share);
      else if (running.delete(end)) end();
    }
    await time.advance(10);
  }
  expect(count() - halfway).toBeGreaterThan((0.9 * capacityPerMs * overloadMs) / 2);
  expect(count('TIMED_OUT')).toBe(0);
});

/** How many of a burst of commits begin at each of these times. */
async function countStartsAt(timesMs: number[], takesMs: number): Promise<number[]> {
  const burst = Array.from({ length: 200 }, (_, n): [string, number] => [`${n}`, takesMs]);
  const began = await measureStartTimes(TIMEOUT_MS, ...burst);
  return timesMs.map((ms) => began.filter((at) => at === ms).length);
}

test('a node runs 16 commits at once at first, and doubles that only while commits end within a second', async () => {
  expect(await countStartsAt([0, 100, 200], 100)).toEqual([16, 32, 64]);
  // A commit that takes over a second gives up its permit at that time, without raising the limit.
  expect(await countStartsAt([0, 1_000, 2_000], 1_200)).toEqual([16, 16, 16]);
});

test('a node runs fewer commits again when they run out of time', async () => {
  const { time, offer } = createQueue(/* timeoutMs */ 500);
  let begun = 0;
  const burst = async (name: string, takesMs: number): Promise<number> => {
    begun = 0;
    for (let n = 0; n < 100; n++)
      offer(`${name}${n}`, () => (begun++, sleep(time.timers, takesMs)));
    await time.runReady();
    const atOnce = begun;
    await time.advance(2_000);
    return atOnce;
  };
  // The limit starts at 16, and grows by one for each of the first 100 commits. The second burst
  // times out, which halves the limit from 116 to 58.
  expect([await burst('a', 10), await burst('b', 600), await burst('c', 10)]).toEqual([
    16, 100, 58,
  ]);
});

test('commits that wait for silent replicas return their permits, so that other commits can run', async () => {
  const { time, offer } = createQueue(TIMEOUT_MS, /* areSilent */ true);
  for (let n = 0; n < 100; n++) offer(`${n}`, () => new Promise(() => {}));
  const last = offer('last', async () => {});
  await time.advance(600);
  expect(last.answers).toEqual([SUCCESS_RESPONSE]);
});

test('commits keep their permits if all peers are silent, because this node may be the cause', async () => {
  const { time, offer, members } = createQueue(TIMEOUT_MS, /* areSilent */ true);
  // `members` are all peers of this node, as opposed to the replicas of one key.
  members[0] = { isSilentOrSuspected: () => true };
  for (let n = 0; n < INITIAL_COMMIT_WINDOW; n++) offer(`${n}`, () => new Promise(() => {}));
  const last = offer('last', async () => {});
  await time.advance(600);
  expect(last.answers).toEqual([]);
});

test('the rounds of a canceled commit go on for one second, not until its deadline', () => {
  const { time, offer } = createQueue(TIMEOUT_MS);
  const { request } = offer('k', () => new Promise(() => {}));
  request.cancel();
  expect(request.abandonAtMs).toBe(time.clock.monotonicMs() + 1_000);
});
