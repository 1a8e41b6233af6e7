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
const RESOLVE = { step: { kind: 'resolve' }, ballotMustExceed: versionAt(-1) } as const;

function ballotOf({ lastPrepare }: ScriptedCluster): Version {
  return readVersion(lastPrepare?.ballot as Uint8Array, 0);
}

describe('a silent replica', () => {
  test('is replaced in the prepare, and its promise still counts if it comes', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, 'n1');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n3');
    await cluster.time.advance(50);
    expect(cluster.context.counters.hedges).toBe(1);
    await cluster.answer(PROMISED, 'n2');
    expect(await cluster.calls()).toBe('accept n1 n2 n3');
  });

  test('is replaced once, and one at a time', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 7 });
    cluster.put('v');
    await cluster.answer(PROMISED, 'n1', 'n2');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n5');
    await cluster.answer(PROMISED, 'n5');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n6');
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
    ['prepare', [], PROMISED],
    ['accept', ['n1', 'n2'], APPLIED],
  ])('that a preempted %s depends on', (_, promising, success) => {
    test.each([
      ['alive', 22],
      ['suspect', 2],
    ] as const)('and that is believed %s is given up after %i ms', async (believed, ms) => {
      const cluster = await ScriptedCluster.start();
      cluster.peer('n3').gossipStatus = believed;
      cluster.put('v');
      await cluster.answer(PROMISED, ...promising);
      await cluster.answer(preempted(5), 'n1');
      await cluster.answer(success, 'n2');
      expect(await cluster.nextCalls()).toBe(`${ms} ms: prepare n1 n2`);
    });
  });

  test('that answers after its round was given up changes nothing', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.peer('n3').gossipStatus = 'suspect';
    cluster.put('v');
    await cluster.answer(preempted(5), 'n1');
    await cluster.answer(PROMISED, 'n2', 'n3');
    expect(await cluster.calls()).toBe('prepare n1 n2 n3');
  });

  test('gets the whole time for an accept, however long the prepare took', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, 'n1');
    await cluster.nextCalls();
    await cluster.time.advance(10);
    await cluster.answer(PROMISED, 'n2', 'n3');
    await cluster.answer(preempted(50), 'n1');
    await cluster.answer(APPLIED, 'n3');
    // n2 took 30 ms, so it is silent after 120. A hedged prepare does not lengthen the pause.
    expect(await cluster.nextCalls()).toBe('122 ms: prepare n1 n3');
  });
});

test.each(['get', 'round'] as const)('each %s earns a share of a hedge', async (begin) => {
  const cluster = await ScriptedCluster.start({ replicas: 1 });
  const { budget } = cluster.context.hedging;
  while (budget.withdraw(UPTIME_MS));
  for (let i = 0; i < 6; i++) {
    cluster[begin]();
    await (begin === 'get' ? cluster.answer(ABSENT, 'n1') : cluster.serve());
  }
  expect([budget.withdraw(UPTIME_MS), budget.withdraw(UPTIME_MS)]).toEqual([true, false]);
});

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
    ['prepare', [], [preempted(30), preempted(40)]],
    ['prepare', [], [preempted(40), preempted(30)]],
    ['accept', ['n1', 'n2'], [preempted(30), preempted(40)]],
    ['accept', ['n1', 'n2'], [kept(recordAt('k', '', 0, { version: versionAt(40, 8) })), BUSY]],
  ])('goes above the highest version that its %s met (%#)', async (_, promising, refusals) => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, ...promising);
    for (const [i, refusal] of refusals.entries()) await cluster.answer(refusal, `n${i + 1}`);
    expect(await cluster.nextCalls()).toBe('2 ms: prepare n1 n2');
    expect(cluster.lastPrepare?.above).toEqual(encodeVersion(versionAt(40, 8)));
    expect(ballotOf(cluster)).toEqual({ ...versionAt(40, OWN_WRITER), logical: 1 });
  });

  test('goes above a version that its own clock may not follow, and never names a lower one', async () => {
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
    ['ever longer, up to a bound', undefined, [2, 4, 8, 16, 32, 64, 125, 125]],
    ['briefly among transactions', { ...RESOLVE, resolved: new Map() }, [2, 4, 8, 8]],
  ])('pauses %s', async (_, step, pauses) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.round(step);
    for (const ms of pauses) {
      await cluster.answer(preempted(cluster.nowMs - UPTIME_MS + 1), 'n1');
      expect(await cluster.nextCalls()).toBe(`${ms} ms: prepare n1`);
    }
  });

  test('pauses for about a round trip at first', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.put('v');
    await cluster.time.advance(12);
    await cluster.answer(PROMISED, 'n1');
    await cluster.answer(preempted(20), 'n1');
    expect(await cluster.nextCalls()).toBe('12 ms: prepare n1');
  });

  test.each([
    [1, 'none'],
    [3, 'unknown'],
  ])('with %i replicas that is cancelled in its pause has the outcome %s', async (n, outcome) => {
    const cluster = await ScriptedCluster.start({ replicas: n });
    const asked = ['n1', 'n2'].slice(0, n);
    const put = cluster.put('v');
    await cluster.answer(PROMISED, ...asked);
    await cluster.answer(preempted(5), ...asked);
    await cluster.calls();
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

  /** Stamps wait until the test ends them. */
  function holdStamps(cluster: ScriptedCluster): (() => void)[][] {
    const held: (() => void)[][] = [];
    cluster.stamp = () =>
      new Promise((resolve, reject) => {
        held.push([() => resolve(STAMP), () => reject(NO_STAMP)]);
      });
    return held;
  }

  test('that waits for a hung disk is done without, also by later requests', async () => {
    const cluster = await ScriptedCluster.start();
    const held = holdStamps(cluster);
    cluster.put('a');
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n1 n2');
    expect(ballotOf(cluster).writerLo).not.toBe(OWN_WRITER);
    await cluster.serve();
    // Within one millisecond, its random ballot could be the lower one.
    await cluster.time.advance(1);
    const next = cluster.put('b');
    await cluster.serve();
    expect([next.answers, held.length]).toMatchObject([[SUCCESS], 1]);
  });

  test.each([0, 1])('that comes or fails after that changes nothing (%i)', async (end) => {
    const cluster = await ScriptedCluster.start();
    const held = holdStamps(cluster);
    const put = cluster.put('v');
    await cluster.nextCalls();
    held[0]?.[end]?.();
    await cluster.serve();
    expect([await cluster.calls(), put.answers]).toMatchObject(['accept n1 n2 n3', [SUCCESS]]);
  });

  test.each([0, 1])('that comes or fails after a cancel changes nothing (%i)', async (end) => {
    const cluster = await ScriptedCluster.start();
    const held = holdStamps(cluster);
    const put = cluster.put('v');
    cluster.cancel(put);
    held[0]?.[end]?.();
    expect([await cluster.calls(), put.answers]).toMatchObject(['', [{ code: 'CANCELLED' }]]);
  });

  test('is never done without by a node in quarantine', async () => {
    const cluster = await ScriptedCluster.start();
    holdStamps(cluster);
    cluster.isQuarantined = true;
    const puts = [50, 100].map((timeoutMs) => cluster.put('v', { timeoutMs }));
    await cluster.time.advance(100);
    expect(await cluster.calls()).toBe('');
    expect(puts.map(({ answers }) => answers[0]?.code)).toEqual(['TIMED_OUT', 'TIMED_OUT']);
  });

  test.each([
    ['was given', 0, SUCCESS],
    ['was refused', 1, { code: 'STORE_FAILED', outcome: 'none', message: 'no stamp' }],
  ])('that %s is no sign of a hung disk', async (_, end, answer) => {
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

describe('a request that waits for another one of its key', () => {
  test('says so if its time passes', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.put('a');
    const put = cluster.put('b', { timeoutMs: 10 });
    await cluster.time.advance(10);
    const message = 'the request was waiting behind other requests for the same key';
    const receipt = { answered: 0, replicas: [{ node: 'n1', result: 'not-asked' }] };
    expect(put.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'none', message, receipt }]);
    expect(await cluster.calls()).toBe('prepare n1');
  });

  test('shares the next round with those behind it, each write at a version of its own', async () => {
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
    const told = requests.map(({ answers: [answer] }) =>
      answer?.version ? readVersion(answer.version, 0).logical : valueOf(answer?.record),
    );
    expect(told).toEqual([0, 1, 'b', 2, 3]);
  });

  test.each<[string, (cluster: ScriptedCluster) => unknown, number]>([
    ['an addition', (cluster) => cluster.put('', { add: 1 }), 1],
    ['a read', (cluster) => cluster.round(), 1],
    ['a read at another level', (cluster) => cluster.round(undefined, { level: 'ALL' }), 2],
    ['a step of a transaction', (cluster) => cluster.round(RESOLVE), 2],
    ['a request above the ballot', (cluster) => cluster.put('', { add: 1 }, versionAt(9)), 2],
    ['a request at the ballot', (cluster) => cluster.put('', { add: 1 }, versionAt(0, 7)), 2],
  ])('shares its round only if that is safe: %s', async (_, begin, rounds) => {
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

  test.each([0, 1])('is added once if request %i of their round is cancelled', async (index) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const adds = [cluster.put('', { add: 1 }), cluster.put('', { add: 10 })];
    await cluster.answer(PROMISED, 'n1');
    cluster.cancel(adds[index]!);
    await cluster.serve();
    expect(adds[index]?.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'unknown' }]);
    expect(adds[1 - index]?.answers).toMatchObject([{ result: RESULT_CODES.added }]);
    expect([valueOf(cluster.held), cluster.context.counters.rounds]).toEqual(['11', 2 - index]);
  });

  test.each([
    ['refused', versionAt(-200), 'prepare n1'],
    ['answered', versionAt(-2), 'prepare n1, accept n1'],
  ])('may cancel the first one when it is %s', async (_, id, calls) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.held = recordAt('k', '0', -100);
    const first = cluster.put('', { add: 1 });
    cluster.put('', { add: 1 }, id).onResponse = () => cluster.cancel(first);
    await cluster.serve();
    expect([first.answers, await cluster.calls()]).toMatchObject([[{ code: 'CANCELLED' }], calls]);
  });

  test('is refused once the queue has kept growing and it has waited long', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const requests = [];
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
