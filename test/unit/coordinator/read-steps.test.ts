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
const minVersion = encodeVersion(versionAt(-50));

describe('a read', () => {
  test('repairs a replica that is behind, and says so in its receipt', async () => {
    const cluster = await ScriptedCluster.start();
    const get = cluster.get({ receipt: true });
    await cluster.answer(found(RECORD), 'n1');
    await cluster.answer(ABSENT, 'n2');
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

  test('measures each call from when it was sent', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.get();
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

  test('takes a damaged record for a refusal', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1, self: 'n9' });
    const get = cluster.get();
    await cluster.answer(found(damaged(RECORD)), 'n1');
    expect(get.answers).toMatchObject([{ code: 'RECORD_CORRUPT', outcome: 'none' }]);
  });

  test('is not begun if too few replicas can be reached', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.down.add('n2').add('n3');
    const get = cluster.get();
    const message =
      'QUORUM needs 2 of 3 replicas, 0 answered: n1 not asked, n2 unreachable, n3 unreachable';
    expect(get.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'none', message }]);
    expect([await cluster.calls(), cluster.context.inFlight.count]).toEqual(['', 0]);
  });

  test('that fails says why it did not turn to the replica that is left', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.down.add('n3');
    const get = cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    await cluster.answer(BUSY, 'n2');
    expect(get.answers[0]?.message).toMatch(/n1 ok, n2 refused \(busy\), n3 unreachable$/);
  });

  test('does not call a replica ok that has refused its repair, and lacks the record', async () => {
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

  test('whose last replica refuses at the deadline has timed out', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const get = cluster.get();
    cluster.reachDeadline(get);
    await cluster.answer(BUSY, 'n1');
    expect([get.answers, cluster.context.inFlight.count]).toMatchObject([
      [{ code: 'TIMED_OUT' }],
      0,
    ]);
  });

  test('ends if the coordinator has no room for its record', async () => {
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
    ['read', [], ABSENT],
    ['repair', [ABSENT], APPLIED],
  ])('that is cancelled ignores the answer to its %s', async (_, before, after) => {
    const cluster = await ScriptedCluster.start();
    const get = cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    for (const answer of before) await cluster.answer(answer, 'n2');
    await cluster.calls();
    cluster.cancel(get);
    await cluster.answer(after, 'n2');
    expect(get.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'none' }]);
    expect([await cluster.calls(), cluster.context.inFlight.count]).toEqual(['', 0]);
  });

  test.each([
    [ABSENT, 'no value was found, but minVersion is'],
    [
      found(RECORD),
      `the newest version found is ${formatVersion(versionAt(-100))}, below minVersion`,
    ],
  ])('below its minVersion says what it found (%#)', async (answer, said) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const get = cluster.get({ minVersion });
    await cluster.answer(answer, 'n1');
    const message = `${said} ${formatVersion(versionAt(-50))}`;
    expect(get.answers).toMatchObject([{ code: 'STALE', outcome: 'none', message }]);
    expect(cluster.context.inFlight.count).toBe(0);
  });
});

describe('a read asks another replica', () => {
  test('as a hedge if one is silent, but not as a hedge if one fails', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 5 });
    cluster.get();
    await cluster.answer(ABSENT, 'n1', 'n2');
    expect(await cluster.nextCalls()).toBe('20 ms: hedged record n4');
    await cluster.answer(LOST, 'n4');
    expect([await cluster.calls(), cluster.context.counters.hedges]).toEqual(['record n5', 1]);
  });

  test('if one is stuck on its call while it answers later ones', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.get();
    cluster.get();
    await cluster.answer(found(RECORD), 'n1', 'n1');
    cluster.answerNewest(found(RECORD), 'n2');
    expect(await cluster.nextCalls()).toBe('100 ms: hedged header n3');
  });

  test('for a repair that is stuck, counted from when that was sent', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    await cluster.time.advance(15);
    await cluster.answer(ABSENT, 'n2');
    cluster.write(RECORD);
    cluster.answerNewest(APPLIED, 'n2');
    expect(await cluster.nextCalls()).toBe('100 ms: copy n3');
  });

  test.each([
    ['it reads quickly', 1, 1, 100],
    ['it is far away, and the next has never written', 100, 0, 400],
    ['the next is faster', 1, 50, 200],
    ['the next is slower', 1, 300, 800],
  ])('for a repair on a slow writer, if %s', async (_, readMs, nextWriteMs, hedgeMs) => {
    const cluster = await ScriptedCluster.start();
    cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    await cluster.answer(ABSENT, 'n2');
    cluster.peer('n2').reads.typicalMs = readMs;
    cluster.peer('n2').writes.typicalMs = 200;
    cluster.peer('n3').writes.typicalMs = nextWriteMs;
    expect(await cluster.nextCalls()).toBe(`${hedgeMs} ms: copy n3`);
  });

  test('at once beside one that is suspected', async () => {
    const cluster = await ScriptedCluster.start({ replicas: 5 });
    for (const node of ['n4', 'n5']) cluster.peer(node).gossipStatus = 'suspect';
    cluster.get();
    await cluster.answer(LOST, 'n2');
    expect(await cluster.calls()).toBe('record n1, header n2 n3 n4 n5');
  });
});

describe('a read goes on as a round', () => {
  const expired = recordAt('k', 'v', -100, { expiresAtMs: START_MS });
  const deleted = recordAt('k', '', -100, { tombstone: true });
  const covering = recordAt('k', 'v', -100, { intent: bytes('any') });

  test.each([
    ['an expired value', 'LINEARIZABLE', false, expired, 1],
    ['an expired value', 'QUORUM', true, expired, 0],
    ['a value', 'LINEARIZABLE', false, RECORD, 0],
    ['a value', 'LINEARIZABLE', true, RECORD, 1],
    ['a tombstone', 'LINEARIZABLE', true, deleted, 0],
    ['a write over an intent', 'ONE', false, covering, 1],
  ] as const)('only if it must: %s at %s, lock age: %s', async (_, level, lockAge, record, n) => {
    const cluster = await ScriptedCluster.start({ replicas: 1 });
    const get = cluster.get({ level, lockAge });
    await cluster.answer(found(record), 'n1');
    expect([cluster.context.counters.rounds, get.answers.length]).toEqual([n, 1 - n]);
    expect(cluster.context.inFlight.count).toBe(n);
  });

  test.each([
    ['its read', [preempted(5)], 'header'],
    ['its repair', [ABSENT, preempted(5)], 'copy'],
  ])('if a promise refuses %s, and no other replica helps', async (_, answers, kind) => {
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
  });

  test('only when the repair of the last replica takes longer than its usual writes', async () => {
    const cluster = await ScriptedCluster.start();
    cluster.peer('n3').writes.typicalMs = 200;
    cluster.get();
    await cluster.answer(found(RECORD), 'n1');
    for (const answer of [ABSENT, preempted(5)]) await cluster.answer(answer, 'n2');
    expect(await cluster.nextCalls()).toBe('800 ms: prepare n1 n2');
  });

  test('if rounds keep replacing the record that it repairs', async () => {
    const cluster = await ScriptedCluster.start();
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

  test('waits for it if a client has asked', async () => {
    const cluster = await ScriptedCluster.start();
    const get = cluster.get({ minVersion });
    await cluster.answer(found(RECORD), 'n1', 'n2');
    await cluster.time.advance(50);
    expect(get.answers).toEqual([]);
  });

  test.each([
    ['is STALE if the node itself has asked', ['n1', 'n2'], ['STALE']],
    ['waits for the replica of that node', ['n2', 'n3'], []],
    ['waits if too few have answered', ['n1'], []],
  ])('%s', async (_, answering, codes) => {
    const cluster = await ScriptedCluster.start();
    const answers: NodeResponse[] = [];
    const read = readKey(cluster.context, QUORUM, Infinity, bytes('k'), minVersion);
    void read.then((answer) => answers.push(answer));
    for (const node of answering) {
      await cluster.answer(found(RECORD), node);
      await cluster.time.advance(25);
    }
    await cluster.time.advance(50);
    expect(answers.map(({ code }) => code)).toEqual(codes);
  });

  test('is refused if its level is invalid', async () => {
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
])('a %s counts towards the backlog of a replica until it is answered', async (_, send) => {
  const cluster = await ScriptedCluster.start({ backlogBytes: 'k'.length + RECORD.length });
  for (let times = 0; times < 2; times++) {
    await send(cluster);
    expect(cluster.peer('n2').unavailableReason(cluster.nowMs)?.code).toBe('OVERLOADED');
    await cluster.serve();
    expect(cluster.peer('n2').unavailableReason(cluster.nowMs)).toBeUndefined();
  }
});
