// The steps of a plain write. The test answers for each replica, and `cluster.calls()` lists the
// calls that were sent. Times are milliseconds from now, and a version more than 500 ms ahead
// counts as coming from a faulty clock.

import { describe, expect, test } from 'vitest';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { headerOf, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { WriteOperation } from '../../../src/coordinator/writes/write-operation.js';
import { resolveTarget, type RequestTarget } from '../../../src/coordinator/validation.js';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';
import { NO_BYTES, putOf, recordAt, versionAt } from './fixture.js';
import { valueOf } from './rounds-cluster.js';
import {
  APPLIED,
  BUSY,
  kept,
  LOST,
  preempted,
  PROMISED,
  ScriptedCluster,
  UNSENT,
  type Answer,
} from './scripted-cluster.js';

const RECORD = recordAt('k', 'v', -100);
const FULL: Answer = { ...BUSY, code: 'DISK_FULL' };
const MOVED: Answer = { ...BUSY, code: 'PLACEMENT_CHANGED' };

/** The response of a replica that keeps its own record, whose version is `atMs`. */
const keptAt = (atMs: number): Answer => kept(recordAt('k', 'other', atMs));

/** n1 gives the first answer, n2 the second, and so on. */
async function answerInOrder(cluster: ScriptedCluster, answers: readonly Answer[]): Promise<void> {
  for (const [i, answer] of answers.entries()) await cluster.answer(answer, `n${i + 1}`);
}

describe('a write', () => {
  test('carries all fields of a replica call, so that it can be sent as it is', async () => {
    const { context } = await ScriptedCluster.start();
    const traceparent = new Uint8Array(25).fill(1);
    const put = putOf('k', RECORD, { traceparent, deadlineMs: 77 });
    const { key } = put;
    const keyHash = hashKey(key, false);
    const target = resolveTarget(put, keyHash, context.routes()) as RequestTarget;
    const call = { key, keyHash, record: RECORD, traceparent, deadlineMs: 77, placementVersion: 1 };
    expect(new WriteOperation(context, target, 0)).toMatchObject(call);
  });

  test.each([
    [
      'waits for the third replica if two disks are full',
      { level: 'QUORUM', answers: [FULL, FULL], failure: undefined },
    ],
    [
      'fails with DISK_FULL and no effect if all disks are full',
      { level: 'QUORUM', answers: [FULL, FULL, FULL], failure: ['DISK_FULL', 'none'] },
    ],
    [
      'may have taken effect if two disks are full and the third replica stores it',
      { level: 'QUORUM', answers: [FULL, FULL, APPLIED], failure: ['NO_QUORUM', 'unknown'] },
    ],
    [
      'fails at once at ALL if one replica has stored it and one disk is full',
      { level: 'ALL', answers: [APPLIED, FULL], failure: ['NO_QUORUM', 'unknown'] },
    ],
    [
      'fails at once if two replicas refuse it as overloaded',
      { level: 'QUORUM', answers: [BUSY, BUSY], failure: ['NO_QUORUM', 'unknown'] },
    ],
    [
      'fails with NO_QUORUM if replicas refuse it for different reasons',
      { level: 'ONE', answers: [BUSY, FULL, BUSY], failure: ['NO_QUORUM', 'none'] },
    ],
    [
      'has no effect if no call was sent',
      { level: 'ONE', answers: [UNSENT, UNSENT, UNSENT], failure: ['NO_QUORUM', 'none'] },
    ],
    [
      'fails with NO_QUORUM if the replicas have another member list',
      { level: 'ONE', answers: [MOVED, MOVED, MOVED], failure: ['NO_QUORUM', 'none'] },
    ],
    [
      'may have taken effect if one call was lost',
      { level: 'ONE', answers: [BUSY, LOST, BUSY], failure: ['NO_QUORUM', 'unknown'] },
    ],
  ] as const)('%s', async (_, { level, answers, failure }) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { level });
    await answerInOrder(cluster, answers);
    expect(put.answers.map(({ code, outcome }) => [code, outcome])).toEqual(
      failure ? [failure] : [],
    );
    expect(cluster.context.inFlight.count).toBe(failure ? 0 : 1);
  });

  test.each([
    [-10, 500],
    [500, -10],
  ])('reports the newest record that shadows it (replicas at %i and %i ms)', async (...times) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { receipt: true });
    await answerInOrder(cluster, times.map(keptAt));
    const newest = recordAt('k', 'other', 500);
    const receipt = { shadowedBy: versionOf(newest) };
    expect(put.answers).toMatchObject([
      { code: undefined, shadowingHeader: headerOf(newest), receipt },
    ]);
    expect(cluster.observed).toEqual([versionOf(newest)]);
  });

  test.each([
    ['is stored', APPLIED, undefined],
    ['was stored before', kept(RECORD), undefined],
    ['is shadowed', keptAt(0), headerOf(recordAt('k', 'other', 0))],
  ])('that %s has no receipt unless it asks for one', async (_, answer, shadowingHeader) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD);
    await cluster.answer(answer, 'n1', 'n2');
    expect([put.answers, cluster.context.inFlight.count]).toEqual([
      [{ ...SUCCESS_RESPONSE, shadowingHeader }],
      0,
    ]);
  });

  test.each([
    [
      'leaves a hint with its coordinator, if that has the record',
      { self: 'n2', answers: [APPLIED, APPLIED, LOST], hints: ['n3 at n2'] },
    ],
    [
      'otherwise leaves a hint with the first replica that has the record',
      { self: 'n1', answers: [BUSY, kept(RECORD), APPLIED], hints: ['n1 at n2'] },
    ],
    [
      'leaves a hint for each replica that missed it',
      { self: 'n1', answers: [LOST, APPLIED, UNSENT], hints: ['n1 at n2', 'n3 at n2'] },
    ],
    [
      'leaves no hint for a replica that refused it because of a promise',
      { self: 'n1', answers: [APPLIED, APPLIED, preempted(5)], hints: [] },
    ],
    [
      'leaves no hint if no replica has the record',
      { self: 'n1', answers: [LOST, LOST, LOST], hints: [] },
    ],
  ])('%s', async (_, { self, answers, hints }) => {
    const cluster = await ScriptedCluster.start({ self });
    cluster.write(RECORD);
    await answerInOrder(cluster, answers);
    expect(cluster.hints).toEqual(hints);
  });
});

describe('a write continues as a round', () => {
  const proposal = recordAt('k', 'older', -50, { dedupTable: encodeDedupTable(ZERO_VERSION) });

  test.each([
    ['promises block it', { answers: [preempted(5), preempted(5)], aboveMs: undefined }],
    [
      'a replica keeps the record of a round',
      { answers: [BUSY, kept(proposal)], aboveMs: undefined },
    ],
    [
      'replicas keep versions from faulty clocks, the highest last',
      { answers: [keptAt(600), keptAt(700)], aboveMs: 700 },
    ],
    [
      'replicas keep versions from faulty clocks, the highest first',
      { answers: [keptAt(700), keptAt(600)], aboveMs: 700 },
    ],
    [
      'one replica keeps a version from a faulty clock',
      { answers: [keptAt(501), APPLIED, APPLIED], aboveMs: 501 },
    ],
  ])('if %s', async (_, { answers, aboveMs }) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD);
    await answerInOrder(cluster, answers);
    expect(await cluster.calls()).toBe('write n1 n2 n3, prepare n1 n2');
    const above = aboveMs ? encodeVersion(versionAt(aboveMs)) : NO_BYTES;
    expect([cluster.lastPrepare?.above, cluster.context.inFlight.count]).toEqual([above, 1]);
    cluster.cancel(put);
    expect(put.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'unknown' }]);
  });

  test('if a promise blocks it, and the replica that it still needs is silent', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.write(RECORD);
    await answerInOrder(cluster, [APPLIED, preempted(5)]);
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n1 n2');
  });

  test.each([
    [
      'the third replica answers in time',
      { refusal: preempted(5), isAnswered: true, code: undefined },
    ],
    [
      'the refusal was not due to a promise',
      { refusal: BUSY, isAnswered: false, code: 'TIMED_OUT' },
    ],
  ])('but not if %s', async (_, { refusal, isAnswered, code }) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { timeoutMs: 50 });
    await answerInOrder(cluster, [APPLIED, refusal]);
    await cluster.time.advance(10);
    if (isAnswered) await cluster.answer(APPLIED, 'n3');
    await cluster.time.advance(50);
    expect([await cluster.calls(), put.answers]).toMatchObject(['write n1 n2 n3', [{ code }]]);
  });

  test.each([
    ['applies the write', { held: undefined, value: 'v', shadowedBy: undefined }],
    [
      'reports the write as shadowed if the key has a newer change',
      { held: recordAt('k', 'newer', -50), value: 'newer', shadowedBy: versionAt(-50) },
    ],
  ])('which %s', async (_, { held, value, shadowedBy }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    cluster.held = held;
    const put = cluster.write(RECORD, { receipt: true });
    await cluster.answer(preempted(-10), 'n1');
    await cluster.serve();
    const [answer] = put.answers;
    expect([valueOf(cluster.held), answer?.receipt?.shadowedBy]).toEqual([value, shadowedBy]);
    expect([answer?.shadowingHeader && versionOf(answer.shadowingHeader), answer?.version]).toEqual(
      [shadowedBy, undefined],
    );
  });

  test.each([
    ['succeeds', { lastAnswer: APPLIED, answers: [{ code: undefined }], calls: '' }],
    [
      'fails',
      { lastAnswer: BUSY, answers: [{ code: 'NO_QUORUM', outcome: 'unknown' }], calls: '' },
    ],
    ['tries a higher ballot', { lastAnswer: preempted(5), answers: [], calls: 'prepare n1 n2' }],
  ])(
    'which at ALL waits for the third replica, and then %s',
    async (_, { lastAnswer, answers, calls }) => {
      const cluster = await ScriptedCluster.start();
      const put = cluster.write(RECORD, { level: 'ALL' });
      await cluster.answer(preempted(-10), 'n1', 'n2', 'n3');
      await cluster.answer(PROMISED, 'n1', 'n2');
      await cluster.answer(APPLIED, 'n1', 'n2');
      await cluster.calls();
      expect(put.answers).toEqual([]);
      await cluster.answer(lastAnswer, 'n3');
      await cluster.time.advance(5);
      expect([put.answers, await cluster.calls()]).toMatchObject([answers, calls]);
    },
  );
});
