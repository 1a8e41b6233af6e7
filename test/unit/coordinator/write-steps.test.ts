// The steps of a plain write, by default at QUORUM. The coordinator is n1, and the replicas are n1
// to n3. The test gives each replica's response with `cluster.answer`, or lets all calls succeed
// with `cluster.serve()`. `cluster.calls()` lists the calls that were sent since its last use, and
// `cluster.nextCalls()` waits for the next calls and tells how long that took.
//
// A replica responds with APPLIED (stored), BUSY (refused as overloaded), UNSENT (the call was
// never sent), LOST (the call broke, and may have been executed), `kept(record)` (it keeps that
// record instead), or `preempted(ms)` (refused, because it has promised a ballot of that time to
// another coordinator).
//
// `put.answers` has the response to the client, once there is one. A success has no `code`. The
// `outcome` of a failure is `none` if the request certainly had no effect, and otherwise `unknown`.
//
// The times of records, versions and ballots are milliseconds from the start of the test. A version
// more than 500 ms ahead counts as coming from a faulty clock.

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

/** The record that every test writes. It was stamped 100 ms ago. */
const RECORD = recordAt('k', 'v', -100);
const DISK_FULL: Answer = { ...BUSY, code: 'DISK_FULL' };
const OTHER_MEMBER_LIST: Answer = { ...BUSY, code: 'PLACEMENT_CHANGED' };

/** The response of a replica that keeps its own record, whose version is `atMs`. */
const keptAt = (atMs: number): Answer => kept(recordAt('k', 'other', atMs));

/** n1 gives the first response, n2 the second, and so on. */
async function respondInOrder(
  cluster: ScriptedCluster,
  responses: readonly Answer[],
): Promise<void> {
  for (const [i, response] of responses.entries()) await cluster.answer(response, `n${i + 1}`);
}

describe('a write', () => {
  test('carries all fields of a replica call, so that it can be sent as it is', async () => {
    const { context } = await ScriptedCluster.start();
    const traceparent = new Uint8Array(25).fill(1);
    const put = putOf('k', RECORD, { traceparent, deadlineMs: 77 });
    const { key } = put;
    const keyHash = hashKey(key, /* keyGroups */ false);
    const target = resolveTarget(put, keyHash, context.routes()) as RequestTarget;
    const call = { key, keyHash, record: RECORD, traceparent, deadlineMs: 77, placementVersion: 1 };
    expect(new WriteOperation(context, target, /* startedMs */ 0)).toMatchObject(call);
  });

  // `failure` is the code and outcome that the client gets, or undefined if the write still waits.
  test.each([
    [
      'waits for the third replica if two disks are full',
      { level: 'QUORUM', responses: [DISK_FULL, DISK_FULL], failure: undefined },
    ],
    [
      'fails with DISK_FULL and no effect if all disks are full',
      {
        level: 'QUORUM',
        responses: [DISK_FULL, DISK_FULL, DISK_FULL],
        failure: ['DISK_FULL', 'none'],
      },
    ],
    [
      'fails, but may have taken effect, if two disks are full and the third replica stores it',
      {
        level: 'QUORUM',
        responses: [DISK_FULL, DISK_FULL, APPLIED],
        failure: ['NO_QUORUM', 'unknown'],
      },
    ],
    [
      'fails at once at ALL if one replica has stored it and one disk is full',
      { level: 'ALL', responses: [APPLIED, DISK_FULL], failure: ['NO_QUORUM', 'unknown'] },
    ],
    [
      'fails at once if two replicas refuse it as overloaded',
      { level: 'QUORUM', responses: [BUSY, BUSY], failure: ['NO_QUORUM', 'unknown'] },
    ],
    [
      'fails with NO_QUORUM if replicas refuse it for different reasons',
      { level: 'ONE', responses: [BUSY, DISK_FULL, BUSY], failure: ['NO_QUORUM', 'none'] },
    ],
    [
      'fails with no effect if no call was sent',
      { level: 'ONE', responses: [UNSENT, UNSENT, UNSENT], failure: ['NO_QUORUM', 'none'] },
    ],
    [
      'fails with NO_QUORUM if the replicas have another member list',
      {
        level: 'ONE',
        responses: [OTHER_MEMBER_LIST, OTHER_MEMBER_LIST, OTHER_MEMBER_LIST],
        failure: ['NO_QUORUM', 'none'],
      },
    ],
    [
      'fails, but may have taken effect, if one call was lost',
      { level: 'ONE', responses: [BUSY, LOST, BUSY], failure: ['NO_QUORUM', 'unknown'] },
    ],
  ] as const)('%s', async (_, { level, responses, failure }) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { level });
    await respondInOrder(cluster, responses);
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
    await respondInOrder(cluster, times.map(keptAt));
    const newest = recordAt('k', 'other', 500);
    const receipt = { shadowedBy: versionOf(newest) };
    expect(put.answers).toMatchObject([
      { code: undefined, shadowingHeader: headerOf(newest), receipt },
    ]);
    // The coordinator also advances its clock to that version.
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

  // `self` is the coordinator. `n3 at n2` means that n2 holds a hint for n3.
  test.each([
    [
      'leaves a hint with its coordinator, if that has the record',
      { self: 'n2', responses: [APPLIED, APPLIED, LOST], hints: ['n3 at n2'] },
    ],
    [
      'otherwise leaves a hint with the first replica that has the record',
      { self: 'n1', responses: [BUSY, kept(RECORD), APPLIED], hints: ['n1 at n2'] },
    ],
    [
      'leaves a hint for each replica that missed it',
      { self: 'n1', responses: [LOST, APPLIED, UNSENT], hints: ['n1 at n2', 'n3 at n2'] },
    ],
    [
      'leaves no hint for a replica that refused it because of a promise',
      { self: 'n1', responses: [APPLIED, APPLIED, preempted(5)], hints: [] },
    ],
    [
      'leaves no hint if no replica has the record',
      { self: 'n1', responses: [LOST, LOST, LOST], hints: [] },
    ],
  ])('%s', async (_, { self, responses, hints }) => {
    const cluster = await ScriptedCluster.start({ self });
    cluster.write(RECORD);
    await respondInOrder(cluster, responses);
    expect(cluster.hints).toEqual(hints);
  });
});

test('a write at ONE causes no more calls if a round blocks it after its response', async () => {
  const cluster = await ScriptedCluster.start();
  const put = cluster.write(RECORD, { level: 'ONE' });
  await respondInOrder(cluster, [APPLIED, preempted(5), preempted(5)]);
  expect([await cluster.calls(), put.answers]).toEqual(['write n1 n2 n3', [SUCCESS_RESPONSE]]);
});

// If replicas refuse a plain write because of Paxos or a faulty clock, the coordinator applies the
// write in a Paxos round instead. The round begins with a prepare to n1 and n2.
describe('a write continues as a round', () => {
  // Its deduplication table marks this as a record that a round has written.
  const recordOfRound = recordAt('k', 'older', -50, { dedupTable: encodeDedupTable(ZERO_VERSION) });

  test.each([
    ['promises block it', { responses: [preempted(5), preempted(5)], mustExceedMs: undefined }],
    [
      'a replica keeps the record of a round',
      { responses: [BUSY, kept(recordOfRound)], mustExceedMs: undefined },
    ],
    [
      'replicas keep versions from faulty clocks, the highest last',
      { responses: [keptAt(600), keptAt(700)], mustExceedMs: 700 },
    ],
    [
      'replicas keep versions from faulty clocks, the highest first',
      { responses: [keptAt(700), keptAt(600)], mustExceedMs: 700 },
    ],
    [
      'one replica keeps a version from a faulty clock',
      { responses: [keptAt(501), APPLIED, APPLIED], mustExceedMs: 501 },
    ],
  ])('if %s', async (_, { responses, mustExceedMs }) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD);
    await respondInOrder(cluster, responses);
    expect(await cluster.calls()).toBe('write n1 n2 n3, prepare n1 n2');
    // The prepare names, in `above`, the faulty version that its ballot must exceed, if any.
    const mustExceed = mustExceedMs ? encodeVersion(versionAt(mustExceedMs)) : NO_BYTES;
    expect([cluster.lastPrepare?.above, cluster.context.inFlight.count]).toEqual([mustExceed, 1]);
    // The write is still in flight. Its first calls may have stored it, so a cancellation cannot
    // say that it had no effect.
    cluster.cancel(put);
    expect(put.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'unknown' }]);
  });

  test('if a promise blocks it, and the replica that it still needs is silent', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.write(RECORD);
    await respondInOrder(cluster, [APPLIED, preempted(5)]);
    // n3 counts as silent after 20 ms (MIN_SILENCE_MS).
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n1 n2');
  });

  test.each([
    [
      'the third replica answers in time',
      { refusal: preempted(5), doesN3Respond: true, code: undefined },
    ],
    [
      'the refusal was not due to a promise',
      { refusal: BUSY, doesN3Respond: false, code: 'TIMED_OUT' },
    ],
  ])('but not if %s', async (_, { refusal, doesN3Respond, code }) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { timeoutMs: 50 });
    await respondInOrder(cluster, [APPLIED, refusal]);
    // n3 is not silent yet after 10 ms. The second wait passes the write's timeout.
    await cluster.time.advance(10);
    if (doesN3Respond) await cluster.answer(APPLIED, 'n3');
    await cluster.time.advance(50);
    expect([await cluster.calls(), put.answers]).toMatchObject(['write n1 n2 n3', [{ code }]]);
  });

  test.each([
    ['applies the write', { held: undefined, value: 'v', shadowedBy: undefined }],
    [
      'reports the write as shadowed if the key has a newer change',
      { held: recordAt('k', 'newer', -50), value: 'newer', shadowedBy: versionAt(-50) },
    ],
  ])('and the round %s', async (_, { held, value, shadowedBy }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    // `cluster.held` is the record that the only replica has, before and after the round.
    cluster.held = held;
    const put = cluster.write(RECORD, { receipt: true });
    await cluster.answer(preempted(-10), 'n1');
    await cluster.serve();
    const [answer] = put.answers;
    expect([valueOf(cluster.held), answer?.receipt?.shadowedBy]).toEqual([value, shadowedBy]);
    // The response names a version only if the round gave the write another one than its own.
    expect([answer?.shadowingHeader && versionOf(answer.shadowingHeader), answer?.version]).toEqual(
      [shadowedBy, undefined],
    );
  });

  test.each([
    ['succeeds', { n3Response: APPLIED, answers: [{ code: undefined }], calls: '' }],
    [
      'fails',
      { n3Response: BUSY, answers: [{ code: 'NO_QUORUM', outcome: 'unknown' }], calls: '' },
    ],
    ['tries a higher ballot', { n3Response: preempted(5), answers: [], calls: 'prepare n1 n2' }],
  ])(
    'and at ALL the round waits for the third replica, and then %s',
    async (_, { n3Response, answers, calls }) => {
      const cluster = await ScriptedCluster.start();
      const put = cluster.write(RECORD, { level: 'ALL' });
      await cluster.answer(preempted(-10), 'n1', 'n2', 'n3');
      await cluster.answer(PROMISED, 'n1', 'n2');
      await cluster.answer(APPLIED, 'n1', 'n2');
      // Ignore the calls so far.
      await cluster.calls();
      expect(put.answers).toEqual([]);
      await cluster.answer(n3Response, 'n3');
      // Longer than the pause of 2 ms before a preempted round is retried.
      await cluster.time.advance(5);
      expect([put.answers, await cluster.calls()]).toMatchObject([answers, calls]);
    },
  );
});
