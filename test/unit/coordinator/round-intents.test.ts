// How Paxos rounds treat intents. The key `k` has one scripted replica, n1, whose record
// (`cluster.held`) has the value `old` and an intent. Times are milliseconds from the test's start.
//
// - `cluster.put()` starts a LINEARIZABLE write. `cluster.round()` starts a read that runs as a
//   round or, given a `step`, a step of a transaction: to `place` an intent, to `decide`, or to
//   `resolve` an intent into the key's final value. Responses appear in the request's `answers`.
// - `cluster.serve()` lets n1 promise and accept until no call is left. `cluster.calls()` lists the
//   calls since its last use: `prepare n1 n1` means two prepares.
// - A round that must wait for the intent's transaction appears in `cluster.waits`, where the test
//   supplies the decision, or an error. The decision `applied` is a commit.

import { describe, expect, test } from 'vitest';
import type { StepOptions } from '../../../src/coordinator/paxos/linear-task.js';
import { KvError } from '../../../src/core/errors.js';
import { INTENT_WAIT_MS } from '../../../src/core/load/tuning.js';
import { RESULT_CODES, encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { changedVersionOf, versionOf } from '../../../src/core/records/record.js';
import { compareVersions, encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { ABORTED, decisionKey } from '../../../src/core/transactions/decision.js';
import {
  attemptOf,
  decodeIntent,
  encodeIntent,
} from '../../../src/core/transactions/intents/intent.js';
import { bytes, NO_BYTES, recordAt, versionAt } from './fixture.js';
import { valueOf } from './rounds-cluster.js';
import { APPLIED, preempted, ScriptedCluster, UPTIME_MS } from './scripted-cluster.js';

const COMMITTED_AT = versionAt(50, /* writer */ 5);
const SUCCESS = { code: undefined, result: RESULT_CODES.applied };
/** A lower bound that every ballot of these tests exceeds. */
const LOW_BALLOT = versionAt(-1);

/**
 * Returns the intent of a transaction that writes `new`. An intent belongs to the attempt whose
 * commit version has the writer id `writer`, so different writers give unrelated intents.
 */
function intentOf(writer: number) {
  return {
    decisionKey: decisionKey(bytes('k'), versionAt(-20), /* keyGroups */ false),
    attempt: attemptOf(versionAt(0, writer)),
    startedWallMs: 0,
    write: { kind: 'put', value: bytes('new') } as const,
  };
}

const INTENT = intentOf(COMMITTED_AT.writerLo);
const OTHER_INTENT = intentOf(/* writer */ 6);

function recordWith(intent: typeof INTENT, placedAtMs = -10): Uint8Array {
  return recordAt('k', 'old', -10, {
    dedupTable: encodeDedupTable(ZERO_VERSION),
    intent: encodeIntent(intent, versionAt(placedAtMs)),
  });
}

async function clusterWith(record: Uint8Array): Promise<ScriptedCluster> {
  const cluster = await ScriptedCluster.start({ replicas: 1 });
  cluster.held = record;
  return cluster;
}

describe('a write that finds an intent', () => {
  test.each([
    [
      'commits',
      {
        decision: { kind: 'applied', version: COMMITTED_AT, keys: [] },
        value: 'new',
        minBallot: COMMITTED_AT,
      },
    ],
    ['aborts', { decision: ABORTED, value: 'old', minBallot: undefined }],
  ] as const)('continues when the transaction %s', async (_, { decision, value, minBallot }) => {
    const cluster = await clusterWith(recordWith(INTENT));
    const expected = encodeExpectation({ kind: 'value', value: bytes(value) });
    const put = cluster.put('v', { expect: expected });
    await cluster.serve();
    expect(await cluster.calls()).toBe('prepare n1');
    expect(cluster.waits).toMatchObject([
      {
        // The wait began at the test's start. `commitMs` estimates how long the transaction needs:
        // two round trips, each taken to be at least 20 ms.
        waiter: { blockedAtMs: UPTIME_MS, ownIntent: undefined, commitMs: 40 },
        scope: { deadlineMs: put.deadlineMs },
      },
    ]);
    cluster.waits[0]?.decide(decision);
    await cluster.serve();
    // `above` is the version that the new ballot had to exceed. Only a commit sets one.
    expect(cluster.lastPrepare?.above).toEqual(minBallot ? encodeVersion(minBallot) : NO_BYTES);
    expect(put.answers).toMatchObject([SUCCESS]);
  });

  test('lets other requests use the key while it waits, and afterwards queues behind them', async () => {
    const cluster = await clusterWith(recordWith(INTENT));
    const put = cluster.put('v');
    await cluster.serve();
    const get = cluster.round();
    cluster.waits[0]?.decide(ABORTED);
    expect(await cluster.calls()).toBe('prepare n1 n1');
    await cluster.serve();
    expect([valueOf(get.answers[0]?.record), put.answers]).toMatchObject(['old', [SUCCESS]]);
    expect(cluster.waits).toHaveLength(1);
  });

  test('is left out of the round of an earlier read, and then waits for the transaction', async () => {
    const cluster = await clusterWith(recordWith(INTENT));
    const [get, put] = [cluster.round(), cluster.put('v')];
    await cluster.serve();
    expect([get.answers.length, put.answers.length, cluster.waits.length]).toEqual([1, 0, 1]);
  });

  test('and applies its commit, but fails its own condition, does not let the next write of the same round get a version below that commit', async () => {
    const cluster = await clusterWith(recordWith(INTENT, -INTENT_WAIT_MS));
    // This write waits for the transaction, and lets other requests use the key meanwhile.
    const failing = cluster.put('v', { expect: encodeExpectation({ kind: 'absent' }) });
    await cluster.serve();
    // A first read holds the key until its accept is answered, so that later requests queue.
    cluster.round();
    await cluster.answer({ kind: 'promised', record: cluster.held }, 'n1');
    // A second read leads the next round. It takes two stamps: one for the write that is queued
    // behind it, just below the commit's version, and one for its ballot, just above.
    let logical = 0;
    cluster.stamp = async () => ({ ...COMMITTED_AT, writerLo: 1, logical: logical++ });
    cluster.round();
    const canceled = cluster.put('canceled');
    await cluster.answer(APPLIED, 'n1');
    // The low stamp is now spare. `failing` and `put` join the round, and `put` must not use it.
    cluster.cancel(canceled);
    cluster.waits[0]?.decide({ kind: 'applied', version: COMMITTED_AT, keys: [] });
    await cluster.time.runReady();
    const put = cluster.put('last');
    await cluster.serve();
    expect([...failing.answers, ...put.answers]).toMatchObject([
      // `lost` means that the condition has failed.
      { result: RESULT_CODES.lost },
      SUCCESS,
    ]);
    const changed = changedVersionOf(cluster.held as Uint8Array);
    expect(compareVersions(changed, COMMITTED_AT)).toBeGreaterThan(0);
  });

  const place: StepOptions = {
    step: { kind: 'place', intent: intentOf(/* writer */ 4), expect: undefined },
    ballotMustExceed: LOW_BALLOT,
  };

  // `waitMs` is how long the write waits for the first intent. The read comes during the second.
  test.each([
    [
      'lets reads pass if it has waited less than INTENT_WAIT_MS',
      { step: undefined, waitMs: INTENT_WAIT_MS - 1, answeredReads: 1 },
    ],
    [
      'blocks reads once it has waited INTENT_WAIT_MS, so that it cannot starve',
      { step: undefined, waitMs: INTENT_WAIT_MS, answeredReads: 0 },
    ],
    [
      'never blocks reads if it is a step of a transaction',
      { step: place, waitMs: INTENT_WAIT_MS, answeredReads: 1 },
    ],
  ])('and then finds a second one %s', async (_, { step, waitMs, answeredReads }) => {
    const cluster = await clusterWith(recordWith(INTENT));
    const write = step ? cluster.round(step) : cluster.put('v');
    await cluster.serve();
    await cluster.time.advance(waitMs);
    cluster.held = recordWith(OTHER_INTENT);
    cluster.waits[0]?.decide(ABORTED);
    await cluster.serve();
    const ownIntent = step?.step.kind === 'place' ? step.step.intent : undefined;
    expect(cluster.waits[1]?.waiter).toMatchObject({ blockedAtMs: UPTIME_MS, ownIntent });
    const get = cluster.round();
    await cluster.serve();
    expect(get.answers).toHaveLength(answeredReads);
    cluster.waits[1]?.decide(ABORTED);
    await cluster.serve();
    expect([...write.answers, ...get.answers].map(({ code }) => code ?? 'ok')).toEqual([
      'ok',
      'ok',
    ]);
  });

  test("fails if the transaction's decision cannot be read", async () => {
    const cluster = await clusterWith(recordWith(INTENT));
    const put = cluster.put('v');
    await cluster.serve();
    cluster.waits[0]?.fail(new KvError('NO_QUORUM', 'no decision'));
    await cluster.time.runReady();
    expect(put.answers).toMatchObject([
      { code: 'NO_QUORUM', outcome: 'none', message: 'no decision', receipt: { answered: 0 } },
    ]);
  });

  test.each(['decide', 'fail'])(
    'and is canceled ignores a later "%s" of its wait, and leaves the key usable',
    async (end) => {
      const cluster = await clusterWith(recordWith(INTENT));
      const put = cluster.put('v');
      await cluster.serve();
      cluster.cancel(put);
      if (end === 'decide') cluster.waits[0]?.decide(ABORTED);
      else cluster.waits[0]?.fail(new KvError('NO_QUORUM', 'no decision'));
      await cluster.time.runReady();
      const get = cluster.round();
      await cluster.serve();
      expect([put.answers, get.answers]).toMatchObject([
        [{ code: 'CANCELLED' }],
        [{ code: undefined }],
      ]);
    },
  );
});

// The coordinator caches the record that its last round chose. It trusts an intent in that record
// only if the intent's time differs from now by less than INTENT_WAIT_MS.
test.each([
  [
    'a recent intent in the cached record waits without a prepare',
    { placedAtMs: 1 - INTENT_WAIT_MS, calls: '' },
  ],
  [
    'an old intent in the cached record sends a prepare first',
    { placedAtMs: -INTENT_WAIT_MS, calls: 'prepare n1' },
  ],
  [
    'an intent from the future in the cached record sends a prepare first',
    { placedAtMs: INTENT_WAIT_MS, calls: 'prepare n1' },
  ],
])('a write that finds %s', async (_, { placedAtMs, calls }) => {
  const cluster = await clusterWith(recordWith(INTENT, placedAtMs));
  // Reads fill the cache. They take one round each, and do not wait for the intent.
  for (const reads of [1, 2]) {
    cluster.round();
    await cluster.serve();
    expect([cluster.context.counters.rounds, cluster.waits]).toEqual([reads, []]);
  }
  // Forget the calls so far.
  await cluster.calls();
  const put = cluster.put('v');
  await cluster.serve();
  expect([await cluster.calls(), cluster.waits.length]).toEqual([calls, 1]);
  cluster.waits[0]?.fail(new KvError('NO_QUORUM', 'no decision'));
  await cluster.time.runReady();
  expect(put.answers).toMatchObject([{ code: 'NO_QUORUM' }]);
});

describe('a step of a transaction', () => {
  const step = { kind: 'resolve' } as const;

  test('resolves an intent whose outcome it is given', async () => {
    const cluster = await clusterWith(recordWith(INTENT));
    const resolved = new Map([
      [INTENT.attempt, { kind: 'committed', version: COMMITTED_AT } as const],
    ]);
    const get = cluster.round({ step, resolved, ballotMustExceed: COMMITTED_AT });
    await cluster.serve();
    expect(valueOf(get.answers[0]?.record)).toBe('new');
  });

  test('places its intent in the same round that resolves an earlier one', async () => {
    const cluster = await clusterWith(recordWith(INTENT));
    const resolved = new Map([[INTENT.attempt, { kind: 'aborted' } as const]]);
    const get = cluster.round({
      step: { kind: 'place', intent: OTHER_INTENT, expect: undefined },
      resolved,
      ballotMustExceed: LOW_BALLOT,
    });
    await cluster.serve();
    expect(decodeIntent(get.answers[0]?.record)?.attempt).toBe(OTHER_INTENT.attempt);
  });

  test('skips the prepare for its first ballot, but not for a retry', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const firstBallot = versionAt(-5);
    // Without a prepare, the step must be given the current record, as `base`.
    cluster.round({ step, ballotMustExceed: firstBallot, firstBallot, base: recordWith(INTENT) });
    expect(await cluster.calls()).toBe('accept n1');
    const proposed = cluster.held as Uint8Array;
    expect([versionOf(proposed), valueOf(proposed)]).toEqual([firstBallot, 'old']);
    // n1 has promised a ballot at 5 ms to another coordinator. The retry follows a 2 ms backoff.
    await cluster.answer(preempted(5), 'n1');
    expect(await cluster.nextCalls()).toBe('2 ms: prepare n1');
  });

  test('that writes a decision does not cache the record, because its key rarely has another round', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.round({ step: { kind: 'decide', proposed: ABORTED }, ballotMustExceed: LOW_BALLOT });
    await cluster.serve();
    cluster.round();
    await cluster.serve();
    // A prepare names the coordinator's cached record in `known`. Here there is none.
    expect([cluster.context.counters.rounds, cluster.lastPrepare?.known]).toEqual([2, NO_BYTES]);
  });

  test('is canceled at the time `abandonAtMs` that its transaction has set', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const scope = { deadlineMs: Infinity, traceparent: NO_BYTES, abandonAtMs: UPTIME_MS + 10 };
    const get = cluster.round({ step, ballotMustExceed: LOW_BALLOT }, {}, scope);
    await cluster.time.advance(5);
    expect(get.answers).toEqual([]);
    await cluster.time.advance(5);
    expect(get.answers).toMatchObject([{ code: 'CANCELLED' }]);
  });
});
