// What a Paxos round waits for: silent replicas, the backoff after a preemption, its stamp, and
// other requests for the key. The test answers for each replica, and `cluster.nextCalls()` tells
// when the next calls are sent. A replica is silent after 20 ms, and the first backoff takes 2 ms.
//
// By default, the replicas are n1 to n3, and n1 is the coordinator. `recordAt(key, value, ms)` and
// `versionAt(ms)` take a time relative to the start of the test. The optional second argument of
// `versionAt` is the writer id, which is 8 in the other coordinator's ballots. A replica may answer
// APPLIED (stored), BUSY (refused as overloaded), LOST (the call broke, and may have been
// executed), `kept(record)` (it keeps that record instead), or `preempted(ms)` (refused, because it
// has promised another coordinator a ballot of that time). `cluster.serve()` lets all calls
// succeed, and `cluster.round()` starts a read that runs as a round. Every random pause is half of
// its upper bound.
//
// A request collects the responses to its client in `answers`, and a response without a `code` is a
// success. The `outcome` of a failure is `none` if the request certainly had no effect, and
// otherwise `unknown`.

import { describe, expect, test } from 'vitest';
import { KvError } from '../../../src/core/errors.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import {
  compareVersions,
  encodeVersion,
  readVersion,
  type Version,
} from '../../../src/core/records/version.js';
import { recordAt, versionAt } from './fixture.js';
import { valueOf } from './rounds-cluster.js';
import {
  ABSENT,
  APPLIED,
  BUSY,
  kept,
  OWN_WRITER,
  preempted,
  PROMISED,
  ScriptedCluster,
  UPTIME_MS,
} from './scripted-cluster.js';

const SUCCESS = { code: undefined, result: RESULT_CODES.applied };
/** Makes a round a step of a transaction: the step that resolves an intent. */
const RESOLVE = { step: { kind: 'resolve' }, ballotMustExceed: versionAt(-1) } as const;

function ballotOf({ lastPrepare }: ScriptedCluster): Version {
  return readVersion(lastPrepare?.ballot as Uint8Array, 0);
}

describe('a silent replica', () => {
  test('is hedged in the prepare, and its promise still counts if it arrives', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, 'n1');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n3');
    await cluster.time.advance(50);
    expect(cluster.context.counters.hedges).toBe(1);
    await cluster.answer(PROMISED, 'n2');
    expect(await cluster.calls()).toBe('accept n1 n2 n3');
  });

  test('is hedged only once, and two silent replicas are hedged one after the other', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 7 });
    cluster.put('v');
    await cluster.answer(PROMISED, 'n1', 'n2');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n5');
    await cluster.answer(PROMISED, 'n5');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n6');
    // Too short for n6 to count as silent.
    await cluster.time.advance(15);
    expect([await cluster.calls(), cluster.context.counters.hedges]).toEqual(['', 2]);
  });

  test('is waited for in the accept, until the deadline', async () => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.put('v', { timeoutMs: 50 });
    await cluster.answer(PROMISED, 'n1', 'n2');
    await cluster.answer(APPLIED, 'n1');
    await cluster.time.advance(50);
    expect(await cluster.calls()).toBe('prepare n1 n2, accept n1 n2 n3');
    const message =
      'LINEARIZABLE needs 2 of 3 replicas, 1 answered: n1 ok, n2 still pending, n3 still pending';
    expect(put.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'unknown', message }]);
  });

  describe.each([
    ['prepare', { promising: [], success: PROMISED }],
    ['accept', { promising: ['n1', 'n2'], success: APPLIED }],
  ])('that a preempted %s depends on', (_, { promising, success }) => {
    // The retry follows the backoff of 2 ms. Before that, the round waits 20 ms for n3, unless n3
    // is suspected.
    test.each([
      { gossipStatus: 'alive', retryAfterMs: 22 },
      { gossipStatus: 'suspect', retryAfterMs: 2 },
    ] as const)(
      'delays the retry by $retryAfterMs ms if its gossip status is $gossipStatus',
      async ({ gossipStatus, retryAfterMs }) => {
        const cluster = await ScriptedCluster.start();
        cluster.peer('n3').gossipStatus = gossipStatus;
        cluster.put('v');
        await cluster.answer(PROMISED, ...promising);
        await cluster.answer(preempted(5), 'n1');
        await cluster.answer(success, 'n2');
        expect(await cluster.nextCalls()).toBe(`${retryAfterMs} ms: prepare n1 n2`);
      },
    );
  });

  test('that answers after its round was abandoned has no effect', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.peer('n3').gossipStatus = 'suspect';
    cluster.put('v');
    await cluster.answer(preempted(5), 'n1');
    await cluster.answer(PROMISED, 'n2', 'n3');
    expect(await cluster.calls()).toBe('prepare n1 n2 n3');
  });

  test('is timed anew for the accept, however long the prepare took', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, 'n1');
    await cluster.nextCalls();
    await cluster.time.advance(10);
    await cluster.answer(PROMISED, 'n2', 'n3');
    await cluster.answer(preempted(50), 'n1');
    await cluster.answer(APPLIED, 'n3');
    // n2 took 30 ms to promise, so it is silent after 120 ms. The backoff adds its usual 2 ms,
    // because a hedged prepare does not lengthen it.
    expect(await cluster.nextCalls()).toBe('122 ms: prepare n1 n3');
  });
});

test.each(['get', 'round'] as const)(
  'each %s adds a fraction of a hedge to the budget',
  async (begin) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const { budget } = cluster.context.hedging;
    // Empty the budget. UPTIME_MS is the current time on the coordinator's clock.
    while (budget.withdraw(UPTIME_MS));
    // Each request adds a fifth (RETRY_RATIO), so six requests pay for exactly one hedge.
    for (let i = 0; i < 6; i++) {
      cluster[begin]();
      await (begin === 'get' ? cluster.answer(ABSENT, 'n1') : cluster.serve());
    }
    expect([budget.withdraw(UPTIME_MS), budget.withdraw(UPTIME_MS)]).toEqual([true, false]);
  },
);

test('a round measures how long each replica takes in each phase', async () => {
  const cluster = await ScriptedCluster.start();
  cluster.put('v');
  await cluster.time.advance(7);
  await cluster.answer(PROMISED, 'n1', 'n2');
  await cluster.time.advance(3);
  await cluster.answer(APPLIED, 'n3');
  expect(['n2', 'n3'].map((node) => cluster.peer(node).writes.typicalMs)).toEqual([7, 3]);
});

describe('a preempted request', () => {
  test.each([
    [
      'its prepare is refused with rising ballots',
      { promising: [], refusals: [preempted(30), preempted(40)] },
    ],
    [
      'its prepare is refused with falling ballots',
      { promising: [], refusals: [preempted(40), preempted(30)] },
    ],
    [
      'its accept is refused with rising ballots',
      { promising: ['n1', 'n2'], refusals: [preempted(30), preempted(40)] },
    ],
    [
      'a replica keeps a newer record instead of its accept',
      {
        promising: ['n1', 'n2'],
        refusals: [kept(recordAt('k', '', 0, { version: versionAt(40, 8) })), BUSY],
      },
    ],
  ])('retries above the highest version if %s', async (_, { promising, refusals }) => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, ...promising);
    for (const [i, refusal] of refusals.entries()) await cluster.answer(refusal, `n${i + 1}`);
    expect(await cluster.nextCalls()).toBe('2 ms: prepare n1 n2');
    expect(cluster.lastPrepare?.above).toEqual(encodeVersion(versionAt(40, 8)));
    expect(ballotOf(cluster)).toEqual({ ...versionAt(40, OWN_WRITER), logical: 1 });
  });

  test('exceeds a version that is too far ahead for its clock, and still does after a lower refusal', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.put('v');
    for (const atMs of [5_000, 10]) {
      await cluster.answer(preempted(atMs), 'n1');
      await cluster.nextCalls();
      expect(cluster.lastPrepare?.above).toEqual(encodeVersion(versionAt(5_000, 8)));
      expect(compareVersions(ballotOf(cluster), versionAt(5_000, 8))).toBeGreaterThan(0);
    }
  });

  test.each([
    [
      'doubles its pause, up to a limit',
      { step: undefined, pausesMs: [2, 4, 8, 16, 32, 64, 125, 125] },
    ],
    [
      'keeps its pauses short if it competes with transactions',
      { step: { ...RESOLVE, resolved: new Map() }, pausesMs: [2, 4, 8, 8] },
    ],
  ])('%s', async (_, { step, pausesMs }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.round(step);
    for (const ms of pausesMs) {
      // The other coordinator's ballot is always 1 ms ahead of the current time.
      await cluster.answer(preempted(cluster.nowMs - UPTIME_MS + 1), 'n1');
      expect(await cluster.nextCalls()).toBe(`${ms} ms: prepare n1`);
    }
  });

  test('first pauses for about one round trip', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.put('v');
    await cluster.time.advance(12);
    await cluster.answer(PROMISED, 'n1');
    await cluster.answer(preempted(20), 'n1');
    expect(await cluster.nextCalls()).toBe('12 ms: prepare n1');
  });

  test.each([
    ['no effect if all replicas refused its accept', { replicas: 1, outcome: 'none' }],
    ['an unknown outcome if an accept is still pending', { replicas: 3, outcome: 'unknown' }],
  ])('that is canceled during its pause has %s', async (_, { replicas, outcome }) => {
    const cluster = await ScriptedCluster.start({ replicas: replicas });
    const asked = ['n1', 'n2'].slice(0, replicas);
    const put = cluster.put('v');
    await cluster.answer(PROMISED, ...asked);
    await cluster.answer(preempted(5), ...asked);
    await cluster.calls();
    // The number of timers. The cancellation must remove the timer of the pause.
    const { waiting } = cluster.time;
    cluster.cancel(put);
    expect(cluster.time.waiting).toBe(waiting - 1);
    await cluster.time.advance(20);
    expect(await cluster.calls()).toBe('');
    expect(put.answers).toMatchObject([{ code: 'CANCELLED', outcome, receipt: { answered: 0 } }]);
  });
});

describe('a stamp', () => {
  const STAMP = versionAt(0, OWN_WRITER);
  const NO_STAMP = new KvError('STORE_FAILED', 'no stamp');

  /** Makes stamps wait. Returns an entry for each requested stamp, with which the test ends it. */
  function holdStamps(cluster: ScriptedCluster): Record<'succeed' | 'fail', () => void>[] {
    const held: Record<'succeed' | 'fail', () => void>[] = [];
    cluster.stamp = () =>
      new Promise((resolve, reject) => {
        held.push({ succeed: () => resolve(STAMP), fail: () => reject(NO_STAMP) });
      });
    return held;
  }

  test('that waits for a hung disk is replaced by a random ballot, and later requests do not wait', async () => {
    const cluster = await ScriptedCluster.start();
    const held = holdStamps(cluster);
    cluster.put('a');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n1 n2');
    expect(ballotOf(cluster).writerLo).not.toBe(OWN_WRITER);
    await cluster.serve();
    // Within the same millisecond, the next random ballot could be lower than the first.
    await cluster.time.advance(1);
    const next = cluster.put('b');
    await cluster.serve();
    expect([next.answers, held.length]).toMatchObject([[SUCCESS], 1]);
  });

  test.each(['succeed', 'fail'] as const)(
    'may %s without effect after it was replaced',
    async (end) => {
      const cluster = await ScriptedCluster.start();
      const held = holdStamps(cluster);
      const put = cluster.put('v');
      await cluster.nextCalls();
      held[0]?.[end]?.();
      await cluster.serve();
      expect([await cluster.calls(), put.answers]).toMatchObject(['accept n1 n2 n3', [SUCCESS]]);
    },
  );

  test.each(['succeed', 'fail'] as const)(
    'may %s without effect after a cancellation',
    async (end) => {
      const cluster = await ScriptedCluster.start();
      const held = holdStamps(cluster);
      const put = cluster.put('v');
      cluster.cancel(put);
      held[0]?.[end]?.();
      expect([await cluster.calls(), put.answers]).toMatchObject(['', [{ code: 'CANCELLED' }]]);
    },
  );

  test('is never replaced by a random ballot on a quarantined node', async () => {
    const cluster = await ScriptedCluster.start();
    holdStamps(cluster);
    cluster.isQuarantined = true;
    const puts = [50, 100].map((timeoutMs) => cluster.put('v', { timeoutMs }));
    await cluster.time.advance(100);
    expect(await cluster.calls()).toBe('');
    expect(puts.map(({ answers }) => answers[0]?.code)).toEqual(['TIMED_OUT', 'TIMED_OUT']);
  });

  test.each([
    ['was given', 'succeed', SUCCESS],
    ['was refused', 'fail', { code: 'STORE_FAILED', outcome: 'none', message: 'no stamp' }],
  ] as const)('that %s does not make later requests assume a hung disk', async (_, end, answer) => {
    const cluster = await ScriptedCluster.start();
    const held = holdStamps(cluster);
    const put = cluster.put('a');
    held[0]?.[end]?.();
    await cluster.serve();
    expect(put.answers).toMatchObject([answer]);
    await cluster.time.advance(50);
    cluster.put('b');
    expect(held).toHaveLength(2);
  });
});

describe('a request that waits for another request on its key', () => {
  test('reports that reason if it times out', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.put('a');
    const put = cluster.put('b', { timeoutMs: 10 });
    await cluster.time.advance(10);
    const message = 'the request was waiting behind other requests for the same key';
    const receipt = { answered: 0, replicas: [{ node: 'n1', result: 'not-asked' }] };
    expect(put.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'none', message, receipt }]);
    expect(await cluster.calls()).toBe('prepare n1');
  });

  test('shares the next round with the requests behind it, and each write gets its own version', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const requests = [
      cluster.put('a'),
      cluster.put('b'),
      cluster.round(),
      cluster.put('c'),
      cluster.put('d'),
    ];
    await cluster.serve();
    expect(cluster.context.counters.rounds).toBe(2);
    const results = requests.map(({ answers: [answer] }) =>
      answer?.version ? readVersion(answer.version, 0).logical : valueOf(answer?.record),
    );
    // A write yields the logical counter of its version, and the read yields its value.
    expect(results).toEqual([0, 1, 'b', 2, 3]);
  });

  test.each<[string, { begin: (cluster: ScriptedCluster) => unknown; rounds: number }]>([
    [
      'shares the round if it is an addition',
      { begin: (cluster) => cluster.put('', { add: 1 }), rounds: 1 },
    ],
    ['shares the round if it is a read', { begin: (cluster) => cluster.round(), rounds: 1 }],
    [
      'needs another round if it is a read at another level',
      { begin: (cluster) => cluster.round(undefined, { level: 'ALL' }), rounds: 2 },
    ],
    [
      'needs another round if it is a step of a transaction',
      { begin: (cluster) => cluster.round(RESOLVE), rounds: 2 },
    ],
    [
      'needs another round if its id is above the ballot',
      { begin: (cluster) => cluster.put('', { add: 1 }, versionAt(9)), rounds: 2 },
    ],
    [
      'needs another round if its id equals the ballot',
      { begin: (cluster) => cluster.put('', { add: 1 }, versionAt(0, OWN_WRITER)), rounds: 2 },
    ],
  ])('%s', async (_, { begin, rounds }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.put('', { add: 1 });
    begin(cluster);
    await cluster.serve();
    expect([cluster.context.counters.rounds, cluster.context.inFlight.count]).toEqual([rounds, 0]);
  });

  test('does not share the round of a transaction', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.round(RESOLVE);
    cluster.round();
    await cluster.serve();
    expect(cluster.context.counters.rounds).toBe(2);
  });

  test.each([0, 1])(
    'is applied once if addition %i of their shared round is canceled',
    async (index) => {
      const cluster = await ScriptedCluster.start({ replicas: 1 });
      const adds = [cluster.put('', { add: 1 }), cluster.put('', { add: 10 })];
      await cluster.answer(PROMISED, 'n1');
      cluster.cancel(adds[index]!);
      await cluster.serve();
      expect(adds[index]?.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'unknown' }]);
      expect(adds[1 - index]?.answers).toMatchObject([{ result: RESULT_CODES.added }]);
      // The first addition leads the round. If it is canceled, the other needs a second round.
      expect([valueOf(cluster.held), cluster.context.counters.rounds]).toEqual(['11', 2 - index]);
    },
  );

  // The second request is refused if its id is below the version of the key's record, at -100 ms.
  test.each([
    ['refused', { id: versionAt(-200), calls: 'prepare n1' }],
    ['answered', { id: versionAt(-2), calls: 'prepare n1, accept n1' }],
  ])('may cancel the first request from its callback when it is %s', async (_, { id, calls }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.held = recordAt('k', '0', -100);
    const first = cluster.put('', { add: 1 });
    cluster.put('', { add: 1 }, id).onResponse = () => cluster.cancel(first);
    await cluster.serve();
    expect([first.answers, await cluster.calls()]).toMatchObject([[{ code: 'CANCELLED' }], calls]);
  });

  test('is refused with OVERLOADED if the queue keeps growing and the request has waited long', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const requests = [];
    // Overload takes four intervals of 250 ms. In each, three requests arrive and one completes.
    for (let slice = 0; slice < 4; slice++) {
      for (let i = 0; i < 3; i++) requests.push(cluster.round(RESOLVE, { timeoutMs: 2_000 }));
      await cluster.time.advance(250);
      await cluster.answer(PROMISED, 'n1');
      await cluster.answer(APPLIED, 'n1');
    }
    const codes = requests.flatMap(({ answers }) => answers.map(({ code }) => code ?? 'ok'));
    expect(codes).toEqual(['ok', 'ok', 'ok', 'ok', 'OVERLOADED', 'OVERLOADED']);
    expect(cluster.context.counters.shed).toBe(2);
  });
});
