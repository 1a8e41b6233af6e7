// The two phases of a Paxos round. The test answers for each replica, `cluster.calls()` lists the
// calls that were sent, and `cluster.serve()` lets all calls succeed. `cluster.round()` starts a
// read that runs as a round.
//
// By default, the replicas are n1 to n3, and n1 is the coordinator. `recordAt(key, value, ms)` and
// `versionAt(ms)` take a time relative to the start of the test. A replica may answer APPLIED
// (stored), BUSY (refused as overloaded), LOST (the call broke, and may have been executed),
// `kept(record)` (it keeps that record instead), or `preempted(ms)` (refused, because it has
// promised another coordinator a ballot of that time). UNSENT is a call that was never sent.
// `cluster.held` is the record that was proposed last, which `serve` reports in promises.
// `cluster.nextCalls()` waits for the next calls, such as a retry.
//
// A request collects the responses to its client in `answers`, and a response without a `code` is a
// success. The `outcome` of a failure is `none` if the request certainly had no effect, and
// otherwise `unknown`.

import { describe, expect, test } from 'vitest';
import { MEMORY_LIMIT_MESSAGE } from '../../../src/coordinator/in-flight.js';
import { RESULT_CODES, encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { headerOf, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';
import { bytes, NO_BYTES, recordAt, versionAt } from './fixture.js';
import { valueOf } from './rounds-cluster.js';
import {
  APPLIED,
  BUSY,
  damaged,
  kept,
  LOST,
  OWN_WRITER,
  preempted,
  PROMISED,
  ScriptedCluster,
  UNSENT,
  type Answer,
} from './scripted-cluster.js';

const OLD = recordAt('k', 'old', -100);
const BALLOT = versionAt(0, OWN_WRITER);
const SUCCESS = { code: undefined, result: RESULT_CODES.applied };
const CORRUPT = 'refused (sent a record that fails its checksum)';

describe('a round', () => {
  test('asks a majority for promises, proposes to all, and answers once a majority has accepted', async () => {
    const cluster = await ScriptedCluster.start();
    const traceparent = new Uint8Array(25).fill(1);
    const put = cluster.put('v', { receipt: true, traceparent });
    expect(await cluster.calls()).toBe('prepare n1 n2');
    expect(cluster.lastPrepare).toMatchObject({
      key: bytes('k'),
      keyHash: hashKey(bytes('k'), false),
      ballot: encodeVersion(BALLOT),
      above: NO_BYTES,
      known: NO_BYTES,
      deadlineMs: put.deadlineMs,
      placementVersion: 1,
      traceparent,
    });
    await cluster.answer(PROMISED, 'n1');
    expect(await cluster.calls()).toBe('');
    await cluster.answer(PROMISED, 'n2');
    expect(await cluster.calls()).toBe('accept n1 n2 n3');
    await cluster.answer(APPLIED, 'n1');
    expect(put.answers).toEqual([]);
    await cluster.answer({ kind: 'applied', lockAgeMs: 5 }, 'n2');
    const replicas = [
      { node: 'n1', result: 'ok', version: BALLOT },
      { node: 'n2', result: 'ok', version: BALLOT },
      { node: 'n3', result: 'pending' },
    ];
    const receipt = { coordinator: 'n1', needed: 2, answered: 2, replicas };
    const version = encodeVersion(BALLOT);
    expect(put.answers).toStrictEqual([{ ...SUCCESS_RESPONSE, ...SUCCESS, version, receipt }]);
    expect(cluster.observed).toEqual([BALLOT]);
    expect([cluster.context.counters.rounds, cluster.context.inFlight.count]).toEqual([1, 0]);
  });

  // `n3 at n1` means that n1 holds a hint for n3.
  test.each([
    ['leaves a hint if its record is chosen', { secondAnswer: APPLIED, hints: ['n3 at n1'] }],
    ['leaves no hint if its record is not chosen', { secondAnswer: LOST, hints: [] }],
  ])('%s', async (_, { secondAnswer, hints }) => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, 'n1', 'n2');
    await cluster.answer(APPLIED, 'n1');
    await cluster.answer(secondAnswer, 'n2');
    expect(cluster.hints).toEqual([]);
    await cluster.answer(LOST, 'n3');
    expect(cluster.hints).toEqual(hints);
  });

  test.each<[string, { reported: string; answer: Answer }]>([
    ['a refusal', { reported: 'refused (busy)', answer: BUSY }],
    [
      'a refusal with a malformed ballot',
      { reported: 'refused (promised)', answer: { ...preempted(5), promised: Uint8Array.of(1) } },
    ],
    ['a failed call', { reported: 'failed (broken)', answer: LOST }],
    ['a timeout', { reported: 'timed out', answer: { ...LOST, code: 'TIMED_OUT' } }],
    ['a call that was not sent', { reported: 'unreachable', answer: UNSENT }],
    [
      'a promise with a damaged record',
      { reported: CORRUPT, answer: { kind: 'promised', record: damaged(OLD) } },
    ],
    [
      'a promise with only an unknown header',
      { reported: CORRUPT, answer: { kind: 'promised', header: headerOf(OLD) } },
    ],
  ])(
    'asks another replica after %s, and fails if none is left',
    async (_, { reported, answer }) => {
      const cluster = await ScriptedCluster.start();
      const put = cluster.put('v');
      await cluster.answer({ kind: 'promised', record: OLD }, 'n1');
      await cluster.answer(answer, 'n2', 'n3');
      expect(await cluster.calls()).toBe('prepare n1 n2 n3');
      const message = `LINEARIZABLE needs 2 of 3 replicas, 1 answered: n1 ok, n2 ${reported}, n3 ${reported}`;
      expect(put.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'none', message }]);
      expect(put.answers[0]?.receipt?.replicas[0]?.version).toEqual(versionOf(OLD));
    },
  );

  test('leaves out a replica that is down', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.down.add('n2');
    const put = cluster.put('v');
    await cluster.serve();
    expect(await cluster.calls()).toBe('prepare n1 n3, accept n1 n3');
    expect([put.answers, cluster.hints]).toMatchObject([[SUCCESS], ['n2 at n1']]);
  });

  test('fails at once if a majority is down', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.down.add('n2').add('n3');
    const put = cluster.put('v');
    await cluster.time.runReady();
    expect(put.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'none' }]);
    expect(put.answers[0]?.message).toMatch(/0 answered: n1 still pending, n2 unreachable, n3 un/);
  });

  test('proposes nothing if a majority has gone down since its promises', async () => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.put('v');
    expect(await cluster.calls()).toBe('prepare n1 n2');
    cluster.down.add('n2').add('n3');
    await cluster.answer(PROMISED, 'n1', 'n2');
    expect(await cluster.calls()).toBe('');
    expect(put.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'none' }]);
    expect(put.answers[0]?.message).toMatch(/n1 not asked, n2 unreachable, n3 unreachable$/);
  });

  test.each([
    [
      'put has no effect if its accept is refused',
      { kind: 'put', answer: BUSY, code: 'OVERLOADED', outcome: 'none' },
    ],
    [
      'put has no effect if its accept is not sent',
      { kind: 'put', answer: UNSENT, code: 'NO_QUORUM', outcome: 'none' },
    ],
    [
      'put has an unknown outcome if its accept is lost',
      { kind: 'put', answer: LOST, code: 'NO_QUORUM', outcome: 'unknown' },
    ],
    [
      'read has no effect even if its accept is lost',
      { kind: 'read', answer: LOST, code: 'NO_QUORUM', outcome: 'none' },
    ],
  ])('of a %s', async (_, { kind, answer, code, outcome }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const request = kind === 'put' ? cluster.put('v') : cluster.round();
    await cluster.answer(PROMISED, 'n1');
    await cluster.answer(answer, 'n1');
    expect(request.answers).toMatchObject([{ code, outcome }]);
  });

  test('responds only once if further replicas answer after it has failed', async () => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.put('v');
    await cluster.answer(PROMISED, 'n1', 'n2');
    // The round fails at the second refusal, when n3 may still store the record.
    await cluster.answer(BUSY, 'n1', 'n2', 'n3');
    expect(put.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'unknown' }]);
  });

  test('counts a replica that already has the proposed record', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const put = cluster.put('v');
    await cluster.answer(PROMISED, 'n1');
    await cluster.answer(kept(cluster.held as Uint8Array), 'n1');
    expect(put.answers).toMatchObject([SUCCESS]);
  });

  test('uses its cached record if the replicas promise with only the matching header', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.serve();
    const header = headerOf(cluster.held as Uint8Array);
    const get = cluster.round();
    await cluster.answer({ kind: 'promised', header }, 'n1', 'n2');
    expect(cluster.lastPrepare?.known).toEqual(header);
    await cluster.serve();
    expect(valueOf(get.answers[0]?.record)).toBe('v');
  });

  // A lock age says how long a replica has had the last change of a lock, in milliseconds.
  test.each([
    { ages: [3, 9], highest: 9 },
    { ages: [9, undefined], highest: 9 },
    { ages: [undefined, undefined], highest: undefined },
  ])(
    'returns the highest of the lock ages $ages that its replicas report',
    async ({ ages, highest }) => {
      const cluster = await ScriptedCluster.start();
      const get = cluster.round();
      await cluster.answer({ kind: 'promised', record: OLD }, 'n1', 'n2');
      for (const [i, lockAgeMs] of ages.entries())
        await cluster.answer(lockAgeMs ? { kind: 'applied', lockAgeMs } : APPLIED, `n${i + 1}`);
      expect(get.answers.map(({ lockAgeMs }) => lockAgeMs)).toEqual([highest]);
    },
  );

  test.each([
    ['succeeds if its ballot reaches minVersion', { minimum: BALLOT, code: undefined }],
    [
      'fails with STALE if its ballot is below minVersion',
      { minimum: { ...BALLOT, logical: 1 }, code: 'STALE' },
    ],
  ])('of a read %s', async (_, { minimum, code }) => {
    const cluster = await ScriptedCluster.start();
    const minVersion = encodeVersion(minimum);
    const get = cluster.round(undefined, { minVersion });
    // A put ignores minVersion, and succeeds in both cases.
    const put = cluster.put('v', { minVersion: encodeVersion(versionAt(99)) });
    await cluster.serve();
    expect([get.answers, put.answers]).toMatchObject([[{ code, receipt: code && {} }], [SUCCESS]]);
  });

  // The put's id is `versionAt(-1, 9)`. The second argument is the writer id, so 10 is just above
  // it.
  test.each([
    ['a plain write', { record: recordAt('k', 'later', -1, { version: versionAt(-1, 10) }) }],
    ['a horizon', { horizon: encodeVersion(versionAt(-1, 10)) }],
  ])('refuses a request whose id is below %s, and reports that floor', async (_, held) => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.put('v');
    await cluster.answer({ kind: 'promised', ...held }, 'n1', 'n2');
    expect(await cluster.calls()).toBe('prepare n1 n2');
    const version = encodeVersion(versionAt(-1, 10));
    expect(put.answers).toMatchObject([{ code: 'REFUSED', outcome: 'none', version }]);
  });
});

test('a compare-and-set that loses returns the current value, and is not reported as shadowed', async () => {
  const cluster = await ScriptedCluster.start({ replicas: 1 });
  cluster.held = OLD;
  const put = cluster.put('v', { receipt: true, expect: encodeExpectation({ kind: 'absent' }) });
  await cluster.serve();
  const [{ result, record, receipt } = SUCCESS_RESPONSE] = put.answers;
  expect([result, valueOf(record), receipt?.shadowedBy]).toEqual([
    RESULT_CODES.lost,
    'old',
    undefined,
  ]);
});

test('a coordinator that keeps writing skips the prepare, until a replica loses data', async () => {
  const cluster = await ScriptedCluster.start({ replicas: 1 });
  const prepared = [];
  for (const value of ['a', 'b', 'c', 'd']) {
    if (value === 'd') cluster.loseData('n1');
    cluster.put(value);
    await cluster.serve();
    if ((await cluster.calls()) !== 'accept n1') prepared.push(value);
  }
  // A coordinator gets the ballot lease with its second write in a row, so the put of c is the
  // first that needs no prepare.
  expect(prepared).toEqual(['a', 'b', 'd']);
});

describe("if a clock that was ahead has left the key's floor in the future,", () => {
  // The record and its floor are 5 s ahead. Its table lists one request, which is later than the
  // plain write below.
  const later = { id: versionAt(-50), result: RESULT_CODES.applied, version: versionAt(-50) };
  const dedupTable = encodeDedupTable(versionAt(5_000), [later]);
  const ahead = recordAt('k', 'ahead', 5_000, { dedupTable });

  // `earlierRecords` are found by rounds of the put whose accept is then preempted.
  test.each([
    ['is applied if it is fresh', { fresh: true, earlierRecords: [], code: undefined }],
    ['is refused if it is not fresh', { fresh: false, earlierRecords: [], code: 'REFUSED' }],
    [
      'is applied if it is fresh and was preempted under that floor',
      { fresh: true, earlierRecords: [ahead], code: undefined },
    ],
    [
      'is applied if it is fresh and no replica stored its earlier proposal',
      { fresh: true, earlierRecords: [OLD], code: undefined },
    ],
  ])('a put %s', async (_, { fresh, earlierRecords, code }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const put = cluster.put('v', { fresh });
    await cluster.answer(preempted(5_000), 'n1');
    await cluster.nextCalls();
    for (const record of earlierRecords) {
      await cluster.answer({ kind: 'promised', record }, 'n1');
      await cluster.answer(preempted(5_001), 'n1');
      await cluster.nextCalls();
    }
    cluster.held = ahead;
    await cluster.serve();
    expect(put.answers).toMatchObject([{ code }]);
  });

  test('a fresh put is refused if a replica stored its proposal before that floor arose', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 3 });
    const put = cluster.put('v', { fresh: true });
    await cluster.answer({ kind: 'promised', record: OLD }, 'n1', 'n2');
    await cluster.answer(APPLIED, 'n1');
    await cluster.answer(preempted(5_001), 'n2', 'n3');
    await cluster.nextCalls();
    cluster.held = ahead;
    await cluster.serve();
    expect(put.answers).toMatchObject([{ code: 'REFUSED', outcome: 'unknown' }]);
  });

  // In the first case, n1 is the only replica. In the second, the third replica never answers.
  test.each([
    ['is applied if all replicas refused it at first', { refusing: ['n1'], value: 'v' }],
    ['is shadowed if a replica may have stored it', { refusing: ['n1', 'n2'], value: 'ahead' }],
  ])('a plain write %s', async (_, { refusing, value }) => {
    const cluster = await ScriptedCluster.start({ replicas: 2 * refusing.length - 1 });
    cluster.held = ahead;
    cluster.write(recordAt('k', 'v', -100), { fresh: true });
    await cluster.answer(preempted(5_000), ...refusing);
    // The first ballot of its round is too low as well.
    await cluster.answer(preempted(5_000), ...refusing);
    await cluster.nextCalls();
    await cluster.serve();
    expect(valueOf(cluster.held)).toBe(value);
  });
});

describe('a replica that has lost its data since it answered', () => {
  test('no longer counts with its promise', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.put('v');
    await cluster.answer(PROMISED, 'n2');
    cluster.loseData('n2');
    await cluster.answer(PROMISED, 'n1');
    expect(await cluster.calls()).toBe('prepare n1 n2 n3');
  });

  test('no longer counts with its accept', async () => {
    const cluster = await ScriptedCluster.start();
    const put = cluster.put('v');
    await cluster.answer(PROMISED, 'n1', 'n2');
    await cluster.answer(APPLIED, 'n2');
    cluster.loseData('n2');
    await cluster.answer(APPLIED, 'n1');
    expect(put.answers).toEqual([]);
    await cluster.answer(BUSY, 'n3');
    expect(put.answers).toMatchObject([{ outcome: 'unknown', receipt: { answered: 1 } }]);
  });

  test('counts again in rounds that begin later', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.loseData('n2');
    cluster.put('v');
    await cluster.serve();
    expect(await cluster.calls()).toBe('prepare n1 n2, accept n1 n2 n3');
  });
});

describe('an answer at the deadline', () => {
  test.each([
    ['a promise', { answersBefore: [], lateAnswer: PROMISED, outcome: 'none' }],
    ['a refusal', { answersBefore: [], lateAnswer: BUSY, outcome: 'none' }],
    [
      'the response to an accept',
      { answersBefore: [PROMISED], lateAnswer: APPLIED, outcome: 'unknown' },
    ],
  ])('does not count if it is %s', async (_, { answersBefore, lateAnswer, outcome }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const put = cluster.put('v');
    for (const answer of answersBefore) await cluster.answer(answer, 'n1');
    await cluster.calls();
    cluster.reachDeadline(put);
    await cluster.answer(lateAnswer, 'n1');
    expect(put.answers).toMatchObject([{ code: 'TIMED_OUT', outcome }]);
    expect([await cluster.calls(), cluster.observed]).toEqual(['', []]);
  });

  test('of one request still counts for the other requests of its round', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const patient = cluster.put('', { add: 1 });
    const hasty = cluster.put('', { add: 1, timeoutMs: 100 });
    await cluster.answer(PROMISED, 'n1');
    cluster.reachDeadline(hasty);
    await cluster.answer(APPLIED, 'n1');
    expect(patient.answers).toMatchObject([{ result: RESULT_CODES.added }]);
    expect(hasty.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'unknown' }]);
  });
});

/** Returns a promise response with a record whose value has `size` bytes. */
const promiseOf = (size: number): Answer => ({
  kind: 'promised',
  record: recordAt('k', 'x'.repeat(size), -100),
});

describe('the memory limit of a coordinator', () => {
  const maxBytes = 150_000;

  test('counts the key and the record of a request', async () => {
    const cluster = await ScriptedCluster.start({ maxBytes });
    const { key, record } = cluster.put('v');
    const room = maxBytes - key.length - record.length;
    const { inFlight } = cluster.context;
    expect([inFlight.hasCapacity(room), inFlight.hasCapacity(room + 1)]).toEqual([true, false]);
  });

  test('counts a record once, however many promises contain it', async () => {
    const cluster = await ScriptedCluster.start({ maxBytes });
    cluster.put('v');
    await cluster.answer(promiseOf(100_000), 'n1', 'n2');
    expect(await cluster.calls()).toBe('prepare n1 n2, accept n1 n2 n3');
  });

  test('ends a request with OVERLOADED if a promised record does not fit', async () => {
    const cluster = await ScriptedCluster.start({ maxBytes });
    const put = cluster.put('v');
    await cluster.answer(PROMISED, 'n1');
    await cluster.answer(promiseOf(maxBytes), 'n2');
    expect(await cluster.calls()).toBe('prepare n1 n2');
    expect(put.answers).toMatchObject([
      { code: 'OVERLOADED', outcome: 'none', message: MEMORY_LIMIT_MESSAGE },
    ]);
  });

  test('does not apply to the steps of a transaction', async () => {
    const cluster = await ScriptedCluster.start({ maxBytes });
    cluster.round({ step: { kind: 'resolve' }, ballotMustExceed: versionAt(-1) });
    await cluster.answer(promiseOf(maxBytes), 'n1', 'n2');
    expect(await cluster.calls()).toBe('prepare n1 n2, accept n1 n2 n3');
  });

  test('does not count a promise that arrives after the proposal', async () => {
    const cluster = await ScriptedCluster.start({ maxBytes });
    const put = cluster.put('v');
    await cluster.answer(PROMISED, 'n1');
    // n2 is silent, so the prepare is hedged to n3.
    await cluster.nextCalls();
    await cluster.answer(PROMISED, 'n3');
    await cluster.answer(promiseOf(maxBytes), 'n2');
    await cluster.serve();
    expect(put.answers).toMatchObject([SUCCESS]);
  });
});
