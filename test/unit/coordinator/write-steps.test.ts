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

const keptAt = (atMs: number): Answer => kept(recordAt('k', 'other', atMs));

/** n1 gives the first answer, n2 the second, and so on. */
async function answerInTurn(cluster: ScriptedCluster, answers: readonly Answer[]): Promise<void> {
  for (const [i, answer] of answers.entries()) await cluster.answer(answer, `n${i + 1}`);
}

describe('a write', () => {
  test('is itself the call that replicas get', async () => {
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
    ['waits for the third disk', 'QUORUM', [FULL, FULL], undefined],
    ['has no effect', 'QUORUM', [FULL, FULL, FULL], ['DISK_FULL', 'none']],
    ['may have taken effect', 'QUORUM', [FULL, FULL, APPLIED], ['NO_QUORUM', 'unknown']],
    ['does not wait once it is stored', 'ALL', [APPLIED, FULL], ['NO_QUORUM', 'unknown']],
    ['does not wait for other reasons', 'QUORUM', [BUSY, BUSY], ['NO_QUORUM', 'unknown']],
    ['has no single reason', 'ONE', [BUSY, FULL, BUSY], ['NO_QUORUM', 'none']],
    ['was not sent', 'ONE', [UNSENT, UNSENT, UNSENT], ['NO_QUORUM', 'none']],
    ['met another member list', 'ONE', [MOVED, MOVED, MOVED], ['NO_QUORUM', 'none']],
    ['was lost on one way', 'ONE', [BUSY, LOST, BUSY], ['NO_QUORUM', 'unknown']],
  ] as const)('that replicas refuse %s', async (_, level, answers, failure) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { level });
    await answerInTurn(cluster, answers);
    expect(put.answers.map(({ code, outcome }) => [code, outcome])).toEqual(
      failure ? [failure] : [],
    );
    expect(cluster.context.inFlight.count).toBe(failure ? 0 : 1);
  });

  test.each([
    [-10, 500],
    [500, -10],
  ])('names the newest record that hides it (%i, %i)', async (...times) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { receipt: true });
    await answerInTurn(cluster, times.map(keptAt));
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
    ['is hidden', keptAt(0), headerOf(recordAt('k', 'other', 0))],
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
    ['its coordinator', 'n2', [APPLIED, APPLIED, LOST], ['n3 at n2']],
    ['the first replica that has it', 'n1', [BUSY, kept(RECORD), APPLIED], ['n1 at n2']],
    ['a replica that has it, for each', 'n1', [LOST, APPLIED, UNSENT], ['n1 at n2', 'n3 at n2']],
    ['nobody if a promise refused it', 'n1', [APPLIED, APPLIED, preempted(5)], []],
    ['nobody if nobody has it', 'n1', [LOST, LOST, LOST], []],
  ])('leaves its hints with %s', async (_, self, answers, hints) => {
    const cluster = await ScriptedCluster.start({ self });
    cluster.write(RECORD);
    await answerInTurn(cluster, answers);
    expect(cluster.hints).toEqual(hints);
  });
});

describe('a write goes on as a round', () => {
  const proposal = recordAt('k', 'older', -50, { dedupTable: encodeDedupTable(ZERO_VERSION) });

  test.each([
    ['promises', [preempted(5), preempted(5)], undefined],
    ['the record of a round', [BUSY, kept(proposal)], undefined],
    ['rising versions of wrong clocks', [keptAt(600), keptAt(700)], 700],
    ['falling versions of wrong clocks', [keptAt(700), keptAt(600)], 700],
    ['one version of a wrong clock', [keptAt(501), APPLIED, APPLIED], 501],
  ])('if it meets %s', async (_, answers, aboveMs) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD);
    await answerInTurn(cluster, answers);
    expect(await cluster.calls()).toBe('write n1 n2 n3, prepare n1 n2');
    const above = aboveMs ? encodeVersion(versionAt(aboveMs)) : NO_BYTES;
    expect([cluster.lastPrepare?.above, cluster.context.inFlight.count]).toEqual([above, 1]);
    cluster.cancel(put);
    expect(put.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'unknown' }]);
  });

  test('if it meets a promise, and the replica that it still needs is silent', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.write(RECORD);
    await answerInTurn(cluster, [APPLIED, preempted(5)]);
    expect(await cluster.nextCalls()).toBe('20 ms: prepare n1 n2');
  });

  test.each([
    ['that replica answers', preempted(5), true, undefined],
    ['it has met no promise', BUSY, false, 'TIMED_OUT'],
  ])('but not if %s', async (_, refusal, isAnswered, code) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { timeoutMs: 50 });
    await answerInTurn(cluster, [APPLIED, refusal]);
    await cluster.time.advance(10);
    if (isAnswered) await cluster.answer(APPLIED, 'n3');
    await cluster.time.advance(50);
    expect([await cluster.calls(), put.answers]).toMatchObject(['write n1 n2 n3', [{ code }]]);
  });

  test.each([
    ['takes effect', undefined, 'v', undefined],
    ['loses to a newer change', recordAt('k', 'newer', -50), 'newer', versionAt(-50)],
  ])('which %s', async (_, held, value, shadowedBy) => {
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
    ['succeeds', APPLIED, [{ code: undefined }], ''],
    ['fails', BUSY, [{ code: 'NO_QUORUM', outcome: 'unknown' }], ''],
    ['tries a higher ballot', preempted(5), [], 'prepare n1 n2'],
  ])('which at ALL waits for the third replica, and then %s', async (_, last, answers, calls) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.write(RECORD, { level: 'ALL' });
    await cluster.answer(preempted(-10), 'n1', 'n2', 'n3');
    await cluster.answer(PROMISED, 'n1', 'n2');
    await cluster.answer(APPLIED, 'n1', 'n2');
    await cluster.calls();
    expect(put.answers).toEqual([]);
    await cluster.answer(last, 'n3');
    await cluster.time.advance(5);
    expect([put.answers, await cluster.calls()]).toMatchObject([answers, calls]);
  });
});
