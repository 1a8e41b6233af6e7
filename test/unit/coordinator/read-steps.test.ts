// The steps of a plain read. The test answers for each replica, and `cluster.calls()` lists the
// calls that were sent: `record` and `header` are reads, and `copy` is a repair. A call is overdue
// after 20 ms if its replica is silent, after 100 ms otherwise, and never before four times the
// replica's typical response time.
//
// By default, the replicas are n1 to n3, and n1 is the coordinator. `recordAt(key, value, ms)` and
// `versionAt(ms)` take a time relative to the start of the test. A replica answers a read with
// `found(record)` or ABSENT. A replica may answer APPLIED (stored), BUSY (refused as overloaded),
// LOST (the call broke, and may have been executed), `kept(record)` (it keeps that record instead),
// or `preempted(ms)` (refused, because it has promised another coordinator a ballot of that time).
// `cluster.nextCalls()` waits for the next calls, and tells how long that took.
//
// A request collects the responses to its client in `answers`, and a response without a `code` is a
// success. The `outcome` of a failure is `none` if the request certainly had no effect, and
// otherwise `unknown`.

import { describe, expect, test } from 'vitest';
import { MEMORY_LIMIT_MESSAGE } from '../../../src/coordinator/in-flight.js';
import { readKey } from '../../../src/coordinator/reads/read-operation.js';
import { MAX_REREADS } from '../../../src/core/load/tuning.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, formatVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../../src/io/messages/link.js';
import { bytes, NO_BYTES, recordAt, START_MS, versionAt } from './fixture.js';
import {
  ABSENT,
  APPLIED,
  BUSY,
  damaged,
  found,
  kept,
  LOST,
  preempted,
  PROMISED,
  ScriptedCluster,
} from './scripted-cluster.js';

const RECORD = recordAt('k', 'v', -100);
/** A minVersion above the version of RECORD. */
const minVersion = encodeVersion(versionAt(-50));

describe('a read', () => {
  test('repairs a replica that is behind, and reports the repair in its receipt', async () => {
    const cluster = await ScriptedCluster.start();
    const get = cluster.get({ receipt: true });
    await cluster.answer(found(RECORD), 'n1');
    await cluster.answer(ABSENT, 'n2');
    // n2 refuses the repair, so n3 is repaired instead.
    await cluster.answer(BUSY, 'n2');
    await cluster.answer(APPLIED, 'n3');
    expect(await cluster.calls()).toBe('record n1, header n2, copy n2 n3');
    const version = versionOf(RECORD);
    const replicas = [
      { node: 'n1', result: 'ok', version },
      { node: 'n2', result: 'refused', reason: 'busy' },
      { node: 'n3', result: 'repaired', version },
    ];
    const receipt = { coordinator: 'n1', needed: 2, answered: 2, replicas };
    expect(get.answers).toEqual([{ ...SUCCESS_RESPONSE, record: RECORD, receipt }]);
    expect(cluster.observed).toEqual([version]);
    expect(cluster.context.counters).toMatchObject({ repairs: 1, hedges: 0 });
    expect(cluster.context.inFlight.count).toBe(0);
  });

  test('measures the response time of each call from when that call was sent', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.get();
    // n1 and n2 are called at 0 ms, and n3 at 6 ms. The repair of n3 runs from 9 to 11 ms.
    await cluster.time.advance(6);
    await cluster.answer(LOST, 'n2');
    await cluster.time.advance(3);
    await cluster.answer(found(RECORD), 'n1');
    await cluster.answer(ABSENT, 'n3');
    await cluster.time.advance(2);
    await cluster.answer(APPLIED, 'n3');
    const [n1, n3] = [cluster.peer('n1'), cluster.peer('n3')];
    expect([n1.reads, n3.reads, n3.writes].map(({ typicalMs }) => typicalMs)).toEqual([9, 3, 2]);
  });

  test('treats a damaged record as a refusal', async () => {
    // The coordinator is not a replica, so the record crosses the network and is checked.
    const cluster = await ScriptedCluster.start({ replicas: 1, self: 'n9' });
    const get = cluster.get();
    await cluster.answer(found(damaged(RECORD)), 'n1');
    expect(get.answers).toMatchObject([{ code: 'RECORD_CORRUPT', outcome: 'none' }]);
  });

  test('sends nothing if too few replicas can be reached', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.down.add('n2').add('n3');
    const get = cluster.get();
    const message =
      'QUORUM needs 2 of 3 replicas, 0 answered: n1 not asked, n2 unreachable, n3 unreachable';
    expect(get.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'none', message }]);
    expect([await cluster.calls(), cluster.context.inFlight.count]).toEqual(['', 0]);
  });

  test('that fails reports why it did not call the remaining replica', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.down.add('n3');
    const get = cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    await cluster.answer(BUSY, 'n2');
    expect(get.answers[0]?.message).toMatch(/n1 ok, n2 refused \(busy\), n3 unreachable$/);
  });

  test('that fails reports a replica as refused if it rejected the repair and lacks the record', async () => {
    const cluster = await ScriptedCluster.start();
    const get = cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    await cluster.answer(ABSENT, 'n2');
    await cluster.answer(BUSY, 'n2');
    await cluster.answer(BUSY, 'n3');
    await cluster.answer(ABSENT, 'n3');
    expect(await cluster.calls()).toBe('record n1, header n2, copy n2 n3, header n3');
    expect(get.answers[0]?.message).toMatch(/n1 ok, n2 refused \(busy\), n3 refused \(busy\)$/);
  });

  test('fails with TIMED_OUT if its last replica refuses at the deadline', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const get = cluster.get();
    cluster.reachDeadline(get);
    await cluster.answer(BUSY, 'n1');
    expect([get.answers, cluster.context.inFlight.count]).toMatchObject([
      [{ code: 'TIMED_OUT' }],
      0,
    ]);
  });

  test('fails with OVERLOADED if its record exceeds the memory limit', async () => {
    const cluster = await ScriptedCluster.start({ maxBytes: 70_000 });
    const get = cluster.get();
    await cluster.answer(found(recordAt('k', 'x'.repeat(70_000), -100)), 'n1');
    await cluster.answer(ABSENT, 'n2');
    expect(get.answers).toMatchObject([
      { code: 'OVERLOADED', outcome: 'none', message: MEMORY_LIMIT_MESSAGE },
    ]);
    expect(cluster.context.inFlight.count).toBe(0);
  });

  test.each([
    ['read', { answersBefore: [], answerAfter: ABSENT }],
    ['repair', { answersBefore: [ABSENT], answerAfter: APPLIED }],
  ])('that is canceled ignores the answer to its %s', async (_, { answersBefore, answerAfter }) => {
    const cluster = await ScriptedCluster.start();
    const get = cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    for (const answer of answersBefore) await cluster.answer(answer, 'n2');
    await cluster.calls();
    cluster.cancel(get);
    await cluster.answer(answerAfter, 'n2');
    expect(get.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'none' }]);
    expect([await cluster.calls(), cluster.context.inFlight.count]).toEqual(['', 0]);
  });

  test.each([
    ['no record', { answer: ABSENT, messageStart: 'no value was found, but minVersion is' }],
    [
      'a record below its minVersion',
      {
        answer: found(RECORD),
        messageStart: `the newest version found is ${formatVersion(versionAt(-100))}, below minVersion`,
      },
    ],
  ])(
    'that finds %s fails with STALE, and says what it found',
    async (_, { answer, messageStart }) => {
      const cluster = await ScriptedCluster.start({ replicas: 1 });
      const get = cluster.get({ minVersion });
      await cluster.answer(answer, 'n1');
      const message = `${messageStart} ${formatVersion(versionAt(-50))}`;
      expect(get.answers).toMatchObject([{ code: 'STALE', outcome: 'none', message }]);
      expect(cluster.context.inFlight.count).toBe(0);
    },
  );
});

describe('a read asks another replica', () => {
  test('as a hedge if a replica is silent, and as an ordinary call if a replica fails', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 5 });
    cluster.get();
    await cluster.answer(ABSENT, 'n1', 'n2');
    expect(await cluster.nextCalls()).toBe('20 ms: hedged record n4');
    await cluster.answer(LOST, 'n4');
    expect([await cluster.calls(), cluster.context.counters.hedges]).toEqual(['record n5', 1]);
  });

  test('if a call is overdue although its replica answers later calls', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.get();
    cluster.get();
    await cluster.answer(found(RECORD), 'n1', 'n1');
    cluster.answerNewest(found(RECORD), 'n2');
    expect(await cluster.nextCalls()).toBe('100 ms: hedged header n3');
  });

  test('if a repair is overdue, counted from when the repair was sent', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    // The repair is sent 15 ms after the read began.
    await cluster.time.advance(15);
    await cluster.answer(ABSENT, 'n2');
    // n2 answers another call, so it is not silent.
    cluster.write(RECORD);
    cluster.answerNewest(APPLIED, 'n2');
    expect(await cluster.nextCalls()).toBe('100 ms: copy n3');
  });

  // The repair goes to n2, whose writes take 200 ms, and whose reads take `readMs`. Writes on the
  // next replica, n3, take `nextWriteMs` (0 if unknown). The repair is hedged after `hedgeMs`.
  test.each([
    ['as early as for a read', { readMs: 1, nextWriteMs: 1, hedgeMs: 100 }],
    ['later if that replica also reads slowly', { readMs: 100, nextWriteMs: 0, hedgeMs: 400 }],
    ['once a faster next replica would be overdue', { readMs: 1, nextWriteMs: 50, hedgeMs: 200 }],
    [
      'only by its own write times if the next replica is slower',
      { readMs: 1, nextWriteMs: 300, hedgeMs: 800 },
    ],
  ])(
    'for a repair on a replica that writes slowly, %s',
    async (_, { readMs, nextWriteMs, hedgeMs }) => {
      const cluster = await ScriptedCluster.start();
      cluster.get();
      await cluster.answer(found(RECORD), 'n1');
      await cluster.answer(ABSENT, 'n2');
      cluster.peer('n2').reads.typicalMs = readMs;
      cluster.peer('n2').writes.typicalMs = 200;
      cluster.peer('n3').writes.typicalMs = nextWriteMs;
      expect(await cluster.nextCalls()).toBe(`${hedgeMs} ms: copy n3`);
    },
  );

  test('at once if the replica that it has just called is suspected', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 5 });
    for (const node of ['n4', 'n5']) cluster.peer(node).gossipStatus = 'suspect';
    cluster.get();
    await cluster.answer(LOST, 'n2');
    expect(await cluster.calls()).toBe('record n1, header n2 n3 n4 n5');
  });
});

describe('a read continues as a round', () => {
  const expired = recordAt('k', 'v', -100, { expiresAtMs: START_MS });
  const deleted = recordAt('k', '', -100, { tombstone: true });
  const withIntent = recordAt('k', 'v', -100, { intent: bytes('any') });

  // `lockAge` asks how long ago a lock was last changed. Without a round, the read is answered at
  // once.
  test.each([
    [
      'a LINEARIZABLE read of an expired value does',
      { level: 'LINEARIZABLE', lockAge: false, record: expired, rounds: 1 },
    ],
    [
      'a QUORUM read of an expired value does not',
      { level: 'QUORUM', lockAge: true, record: expired, rounds: 0 },
    ],
    [
      'a LINEARIZABLE read of a value does not',
      { level: 'LINEARIZABLE', lockAge: false, record: RECORD, rounds: 0 },
    ],
    [
      'a LINEARIZABLE read of a lock age does',
      { level: 'LINEARIZABLE', lockAge: true, record: RECORD, rounds: 1 },
    ],
    [
      'a read of the lock age of a deleted key does not',
      { level: 'LINEARIZABLE', lockAge: true, record: deleted, rounds: 0 },
    ],
    [
      'a read of a plain write that carries an intent does',
      { level: 'ONE', lockAge: false, record: withIntent, rounds: 1 },
    ],
  ] as const)('only if it must: %s', async (_, { level, lockAge, record, rounds }) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const get = cluster.get({ level, lockAge });
    await cluster.answer(found(record), 'n1');
    expect([cluster.context.counters.rounds, get.answers.length]).toEqual([rounds, 1 - rounds]);
    expect(cluster.context.inFlight.count).toBe(rounds);
  });

  test.each([
    ['its read', { answers: [preempted(5)], kind: 'header' }],
    ['its repair', { answers: [ABSENT, preempted(5)], kind: 'copy' }],
  ])(
    'if a promise blocks %s, and the third replica fails or is silent',
    async (_, { answers, kind }) => {
      for (const isSilent of [false, true]) {
        const cluster = await ScriptedCluster.start();
        cluster.get();
        await cluster.answer(found(RECORD), 'n1');
        for (const answer of answers) await cluster.answer(answer, 'n2');
        expect(await cluster.calls()).toMatch(new RegExp(`${kind} n2 n3$`));
        if (!isSilent) await cluster.answer(LOST, 'n3');
        const calls = isSilent ? await cluster.nextCalls() : await cluster.calls();
        expect(calls).toBe(`${isSilent ? '20 ms: ' : ''}prepare n1 n2`);
      }
    },
  );

  test("only once the repair on the last replica is overdue by that replica's write times", async () => {
    const cluster = await ScriptedCluster.start();
    cluster.peer('n3').writes.typicalMs = 200;
    cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    for (const answer of [ABSENT, preempted(5)]) await cluster.answer(answer, 'n2');
    expect(await cluster.nextCalls()).toBe('800 ms: prepare n1 n2');
  });

  test('if rounds keep replacing the record that it repairs', async () => {
    const cluster = await ScriptedCluster.start();
    // Its deduplication table marks this as a record that a round has written.
    const proposal = recordAt('k', 'v', -50, { dedupTable: encodeDedupTable(ZERO_VERSION) });
    cluster.get();
    for (let reads = 0; reads <= MAX_REREADS; reads++) {
      await cluster.answer(found(RECORD), 'n1');
      await cluster.answer(ABSENT, 'n2');
      expect(await cluster.calls()).toBe('record n1, header n2, copy n2');
      await cluster.answer(kept(proposal), 'n2');
    }
    expect([await cluster.calls(), cluster.context.inFlight.count]).toEqual(['prepare n1 n2', 1]);
  });
});

describe('a read below its minVersion, with one silent replica,', () => {
  const QUORUM = { level: 'QUORUM', zone: '', traceparent: NO_BYTES } as const;

  test("waits for that replica if the read is a client's", async () => {
    const cluster = await ScriptedCluster.start();
    const get = cluster.get({ minVersion });
    await cluster.answer(found(RECORD), 'n1', 'n2');
    await cluster.time.advance(50);
    expect(get.answers).toEqual([]);
  });

  // `readKey` is an internal read: one that the node makes for its own purposes.
  test.each([
    ['fails with STALE if the read is internal', { answering: ['n1', 'n2'], codes: ['STALE'] }],
    [
      'waits for the local replica even if the read is internal',
      { answering: ['n2', 'n3'], codes: [] },
    ],
    [
      'waits if too few replicas have answered, even if the read is internal',
      { answering: ['n1'], codes: [] },
    ],
  ])('%s', async (_, { answering, codes }) => {
    const cluster = await ScriptedCluster.start();
    const answers: NodeResponse[] = [];
    const read = readKey(cluster.context, QUORUM, Infinity, bytes('k'), minVersion);
    void read.then((answer) => answers.push(answer));
    for (const node of answering) {
      await cluster.answer(found(RECORD), node);
      // Long enough for the replicas that have not answered to count as silent.
      await cluster.time.advance(25);
    }
    await cluster.time.advance(50);
    expect(answers.map(({ code }) => code)).toEqual(codes);
  });

  test('fails with INVALID_ARGUMENT if its level needs more replicas than there are', async () => {
    const { context } = await ScriptedCluster.start({ replicas: 1 });
    const read = readKey(context, { ...QUORUM, level: 'TWO' }, Infinity, bytes('k'), minVersion);
    expect(await read).toMatchObject({ code: 'INVALID_ARGUMENT' });
  });
});

test.each<[string, (cluster: ScriptedCluster) => Promise<unknown>]>([
  ['write', async (cluster) => cluster.write(RECORD)],
  [
    'repair',
    async (cluster) => {
      cluster.get();
      await cluster.answer(found(RECORD), 'n1');
      await cluster.answer(ABSENT, 'n2');
    },
  ],
  [
    'proposal',
    async (cluster) => {
      cluster.round();
      await cluster.answer(PROMISED, 'n1', 'n2');
    },
  ],
])('a %s counts toward the backlog of a replica until it is answered', async (_, send) => {
  // One call fills a replica's backlog. The replica then counts as overloaded.
  const cluster = await ScriptedCluster.start({ backlogBytes: 'k'.length + RECORD.length });
  for (let times = 0; times < 2; times++) {
    await send(cluster);
    expect(cluster.peer('n2').unavailableReason(cluster.nowMs)?.code).toBe('OVERLOADED');
    await cluster.serve();
    expect(cluster.peer('n2').unavailableReason(cluster.nowMs)).toBeUndefined();
  }
});
