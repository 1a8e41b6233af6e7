import fc from 'fast-check';
import { expect, test } from 'vitest';
import { PeerState } from '../../../src/coordinator/peer-state.js';
import { decodeRecord, encodeRecord } from '../../../src/core/records/record.js';
import type { ApplyAnswer, PrepareCall, ReadCall } from '../../../src/io/messages/peer.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import {
  bytes,
  createWorld,
  getOf,
  NO_BYTES,
  operationOf,
  placementOf,
  putOf,
  recordAt,
  versionAt,
  type OperationInput,
  type TestOperation,
  type World,
} from './fixture.js';
import { ScriptedPeer } from './scripted-peer.js';

const NODES = ['n1', 'n2', 'n3'].map((id) => ({ id, zone: 'a' }));
const TIMED_OUT: ApplyAnswer = { kind: 'failed', code: 'TIMED_OUT', message: 'no answer' };
const EXPIRING = recordAt('k', '', 0, { expiresAtMs: versionAt(0).wallMs + 1_000 });

interface Stage extends World {
  readonly peers: readonly [ScriptedPeer, ScriptedPeer, ScriptedPeer];
  run(operation: TestOperation): TestOperation;
}

function createStage(inFlight?: { maxOperations: number; maxBytes: number }): Stage {
  const peers = [new ScriptedPeer('n1'), new ScriptedPeer('n2'), new ScriptedPeer('n3')] as const;
  const world = createWorld({
    placement: placementOf(NODES, () => [0, 1, 2]),
    peerOf: (nodeId) => peers.find((peer) => peer.nodeId === nodeId) as ScriptedPeer,
    ...(inFlight === undefined ? {} : { inFlight }),
  });
  return Object.assign(world, {
    peers,
    run(operation: TestOperation) {
      world.coordinator.execute(operation);
      return operation;
    },
  });
}

function put(input?: OperationInput): TestOperation {
  return putOf('k', recordAt('k', 'v', 0), input);
}

test('a zone name that is too long is refused, and not repeated in the error', () => {
  const stage = createStage();
  const zone = 'z'.repeat(1_000_000);
  const { answers } = stage.run(put({ level: 'LOCAL_ONE', zone }));
  expect(answers).toMatchObject([{ code: 'INVALID_ARGUMENT', outcome: 'none' }]);
  expect(answers[0]?.message).toBe('zone: 1000000 characters, the limit is 255');
});

test('random bytes instead of a record change nothing, and the node continues to serve', () => {
  const stage = createStage();
  fc.assert(
    fc.property(fc.uint8Array({ maxLength: 60 }), (record) => {
      const { answers } = stage.run(putOf('k', record));
      expect(answers).toMatchObject([{ code: 'INVALID_ARGUMENT', outcome: 'none' }]);
      expect(answers[0]?.message).toMatch(/^record: /);
    }),
    { seed: 41, numRuns: 300 },
  );
  for (const { waiting } of stage.peers) expect(waiting).toEqual([]);
  stage.run(put());
  expect(stage.peers[0].waiting).toHaveLength(1);
});

test('a record that is truncated or has one wrong bit is refused', () => {
  const stage = createStage();
  const record = recordAt('k', 'some value', 0);
  fc.assert(
    fc.property(fc.nat(record.length - 1), fc.nat(7), (at, bit) => {
      const changed = Uint8Array.from(record);
      changed[at] = (changed[at] as number) ^ (1 << bit);
      for (const bad of [changed, record.subarray(0, at)]) {
        expect(stage.run(putOf('k', bad)).answers).toMatchObject([{ code: 'INVALID_ARGUMENT' }]);
      }
    }),
    { seed: 42 },
  );
});

test.for<[string, TestOperation, RegExp]>([
  ['an empty key', operationOf('get', NO_BYTES, NO_BYTES), /^key: must not be empty/],
  [
    'a key that is too long',
    operationOf('get', new Uint8Array(4_097), NO_BYTES),
    /^key: 4097 bytes, the limit is 4096/,
  ],
  [
    'a value that is too large',
    putOf('k', recordAt('k', 'x'.repeat(1_048_577), 0)),
    /^value: 1048577 bytes, the limit is 1048576/,
  ],
  ['a record of another key', putOf('k', recordAt('j', 'v', 0)), /^record: fails its checksum/],
  [
    'what only a LINEARIZABLE round may write',
    putOf('k', recordAt('k', 'v', 0, { changed: versionAt(0) })),
    /^record: carries what only a LINEARIZABLE round/,
  ],
  [
    'an addition with a time to live whose record has none',
    put({ level: 'LINEARIZABLE', addWithTtl: 1 }),
    /^addWithTtl: needs a record with an expiry/,
  ],
  [
    'an addition of both kinds',
    putOf('k', EXPIRING, { level: 'LINEARIZABLE', add: 1, addWithTtl: 1 }),
    /^addWithTtl: .* does not go with add/,
  ],
  [
    'a plain addition with a time to live',
    putOf('k', EXPIRING, { addWithTtl: 1 }),
    /^addWithTtl: only goes with LINEARIZABLE/,
  ],
  [
    'a minVersion that is none',
    getOf('k', { minVersion: new Uint8Array(3) }),
    /^minVersion: 3 bytes, a version has 16/,
  ],
])('%s is refused by its field and bound', ([, operation, message]) => {
  const { answers } = createStage().run(operation);
  expect(answers).toMatchObject([{ code: 'INVALID_ARGUMENT', outcome: 'none' }]);
  expect(answers[0]?.message).toMatch(message);
});

test('the largest allowed key and value are accepted', () => {
  const stage = createStage();
  const key = new Uint8Array(4_096).fill(255);
  const value = new Uint8Array(1_048_576);
  const record = encodeRecord(key, { version: versionAt(0), tombstone: false, value });
  expect(decodeRecord(record)?.value.length).toBe(value.length);
  stage.run(operationOf('put', key, record));
  expect(stage.peers[2].waiting).toHaveLength(1);
});

test('a request that arrives after its deadline is not started', () => {
  const stage = createStage();
  const late = stage.run(put({ deadlineMs: 0 }));
  expect(late.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'none' }]);
  expect(stage.peers[0].waiting).toEqual([]);
});

test('requests above the limit on their number are refused at once, and leave nothing behind', () => {
  const stage = createStage({ maxOperations: 2, maxBytes: 1_000_000 });
  stage.run(put());
  stage.run(getOf('k'));
  const shed = stage.run(put());
  expect(shed.answers).toMatchObject([{ code: 'OVERLOADED', outcome: 'none' }]);
  expect(stage.peers[0].waiting).toHaveLength(2);
  expect(stage.coordinator.counters).toMatchObject({ shed: 1, inFlight: 2 });
  stage.peers[0].answer({ kind: 'applied' });
  stage.peers[1].answer({ kind: 'applied' });
  expect(stage.coordinator.counters.inFlight).toBe(1);
  stage.run(put());
  expect(stage.coordinator.counters).toMatchObject({ shed: 1, inFlight: 2 });
});

test('requests above the limit on bytes are refused, but never a single one', () => {
  const stage = createStage({ maxOperations: 100, maxBytes: 100 });
  const record = recordAt('k', 'x'.repeat(200), 0);
  expect(stage.run(putOf('k', record)).answers).toEqual([]);
  expect(stage.run(putOf('k', record)).answers).toMatchObject([{ code: 'OVERLOADED' }]);
});

test('drain waits for requests in flight, and new ones are refused', async () => {
  const stage = createStage();
  const begun = stage.run(put());
  let isDrained = false;
  const drained = stage.coordinator.drain(500).then(() => {
    isDrained = true;
    return undefined;
  });
  expect(stage.run(put()).answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'none' }]);
  await stage.time.runReady();
  expect(isDrained).toBe(false);
  stage.peers[0].answer({ kind: 'applied' });
  stage.peers[2].answer({ kind: 'applied' });
  expect(begun.answers).toMatchObject([{ code: undefined }]);
  await drained;
  expect(isDrained).toBe(true);
});

test('drain ends after its grace period', async () => {
  const stage = createStage();
  stage.run(put());
  const drained = stage.coordinator.drain(50);
  await stage.time.advance(50);
  await drained;
  expect(stage.coordinator.counters.inFlight).toBe(1);
});

test('a peer counts as reachable only while calls can get to it, and never if it is not a member', () => {
  const stage = createStage();
  const [, n2] = stage.peers;
  expect(['n2', 'n9'].map((id) => stage.coordinator.reaches(id))).toEqual([true, false]);
  n2.connected = false;
  expect(stage.coordinator.reaches('n2')).toBe(false);
});

test('a peer that keeps failing counts as unreachable until it answers again', async () => {
  const stage = createStage();
  const [n1, n2, n3] = stage.peers;
  for (let i = 0; i < 4; i++) {
    expect(stage.coordinator.tripped('n3')).toBe(false);
    stage.run(put({ deadlineMs: Infinity }));
    n1.answer({ kind: 'applied' });
    n2.answer({ kind: 'applied' });
    await stage.time.advance(300);
    n3.answer(TIMED_OUT);
  }
  expect(stage.coordinator.tripped('n3')).toBe(true);
  stage.run(put({ deadlineMs: Infinity }));
  expect(n3.waiting).toEqual([]);
  expect(stage.run(put({ level: 'ALL', deadlineMs: Infinity })).answers).toMatchObject([
    { code: 'NO_QUORUM', outcome: 'none' },
  ]);
  // If no ping tells more, it gets calls again after a while.
  await stage.time.advance(2_000);
  stage.run(put({ deadlineMs: Infinity }));
  expect(n3.waiting).toHaveLength(1);
  n3.answer({ kind: 'applied' });
  expect(stage.coordinator.tripped('n3')).toBe(false);
  stage.run(put({ deadlineMs: Infinity }));
  expect(n3.waiting).toHaveLength(1);
});

test('pings that fail for a second trip a peer too, and one that is answered ends that', async () => {
  const { coordinator, time } = createStage();
  coordinator.pinged('n2', undefined);
  expect(coordinator.tripped('n2')).toBe(false);
  await time.advance(1_000);
  coordinator.pinged('n2', undefined);
  expect(coordinator.tripped('n2')).toBe(true);
  coordinator.pinged('n2', 1);
  expect(coordinator.tripped('n2')).toBe(false);
});

test('a peer that was asked late is not blamed for the time before', async () => {
  const stage = createStage();
  const [n1, n2, n3] = stage.peers;
  for (let i = 0; i < 6; i++) {
    // So slow that no read is hedged.
    for (const id of ['n2', 'n3']) stage.coordinator.pinged(id, 1_000);
    stage.run(getOf('k', { deadlineMs: Infinity }));
    n1.answer({ kind: 'absent' });
    await stage.time.advance(1_000);
    const [first, second] = n2.waiting.length > 0 ? [n2, n3] : [n3, n2];
    first.answer({ kind: 'refused', code: 'OVERLOADED', message: 'busy' });
    second.answer(TIMED_OUT);
  }
  expect(stage.coordinator.tripped('n2')).toBe(false);
  expect(stage.coordinator.tripped('n3')).toBe(false);
});

test('reads that wait for a silent peer are hedged, and later ones avoid it', async () => {
  const stage = createStage();
  const [n1, n2, n3] = stage.peers;
  stage.coordinator.pinged('n2', 1);
  stage.coordinator.pinged('n3', 2);
  for (let i = 0; i < 30; i++) {
    stage.run(getOf('k', { deadlineMs: Infinity }));
    n1.answer({ kind: 'absent' });
  }
  expect(n2.waiting).toHaveLength(30);
  await stage.time.advance(15);
  expect(n3.waiting).toHaveLength(0);
  await stage.time.advance(5);
  expect(n3.waiting).toHaveLength(30);
  for (let i = 0; i < 30; i++) n3.answer({ kind: 'absent' });
  const next = stage.run(getOf('k', { deadlineMs: Infinity }));
  n1.answer({ kind: 'absent' });
  expect(n2.waiting).toHaveLength(30);
  n3.answer({ kind: 'absent' });
  expect(next.answers).toMatchObject([{ code: undefined }]);
});

test('lost calls that time out after a later one was answered do not trip a peer', () => {
  const time = createVirtualTime(0);
  let nowMs = 0;
  const clock = { ...time.clock, monotonicMs: () => nowMs };
  const options = { nodeId: 'n1', peerOf: (id: string) => new ScriptedPeer(id), clock };
  const peer = new PeerState({ id: 'n2', zone: 'a', address: 'n2:1' }, options);
  for (let i = 0; i < 10; i++) peer.sent(peer.writes, nowMs, 0);
  nowMs = 1_000;
  peer.sent(peer.writes, nowMs, 0);
  peer.answered(peer.writes, { kind: 'applied' }, 0, nowMs);
  nowMs = 2_000;
  for (let i = 0; i < 10; i++) peer.answered(peer.writes, TIMED_OUT, 0, 0);
  expect(peer.obstacle(nowMs)).toBeUndefined();
});

test('short deadlines of callers do not trip a peer', async () => {
  const stage = createStage();
  for (let i = 0; i < 20; i++) {
    stage.run(put({ deadlineMs: stage.time.clock.monotonicMs() + 1 }));
    await stage.time.advance(10);
    for (const peer of stage.peers) peer.answer(TIMED_OUT);
  }
  expect(stage.coordinator.tripped('n2')).toBe(false);
});

test('the deadline timer runs only while requests are in flight', async () => {
  const stage = createStage();
  expect(stage.time.waiting).toBe(0);
  stage.run(put());
  expect(stage.time.waiting).toBe(1);
  stage.peers[0].answer({ kind: 'applied' });
  stage.peers[1].answer({ kind: 'applied' });
  await stage.time.advance(10);
  expect(stage.time.waiting).toBe(0);
});

test('explain shows what every replica holds, also if some cannot be reached, and repairs nothing', async () => {
  const stage = createStage();
  const [n1, n2, n3] = stage.peers;
  n3.connected = false;
  const copies = stage.coordinator.explain(bytes('k'), 100);
  n1.answer({ kind: 'absent' });
  await stage.time.advance(110);
  expect(await copies).toMatchObject([
    { node: 'n1', answer: { kind: 'absent' } },
    { node: 'n2', answer: { kind: 'failed', code: 'TIMED_OUT' } },
    { node: 'n3', answer: { kind: 'unreachable' } },
  ]);
  expect(n1.waiting).toEqual([]);
  n2.answer({ kind: 'absent' });
  expect(stage.coordinator.counters.inFlight).toBe(0);
  await expect(stage.coordinator.explain(NO_BYTES, 100)).rejects.toMatchObject({
    code: 'INVALID_ARGUMENT',
  });
});

test('the clock of the node follows every version that is answered', () => {
  const stage = createStage();
  stage.run(getOf('k', { level: 'ONE' }));
  const record = recordAt('k', 'v', 7);
  stage.peers[0].answer({ kind: 'found', header: record.subarray(0, 25), record });
  expect(stage.observed).toEqual([versionAt(7)]);
});

test('a record that was damaged on the network does not count as an answer', () => {
  const stage = createStage();
  const [n1, n2, n3] = stage.peers;
  n1.connected = false;
  const record = recordAt('k', 'value', 7);
  const damaged = Uint8Array.from(record);
  damaged[27] = 0;
  const read = stage.run(getOf('k'));
  n1.answer({ kind: 'failed', code: 'UNAVAILABLE', message: 'broken' });
  n2.answer({ kind: 'found', header: record.subarray(0, 25) });
  n3.answer({ kind: 'found', header: damaged.subarray(0, 25), record: damaged });
  expect(read.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'none' }]);
  expect(read.answers[0]?.message).toContain('n3 refused (sent a record that fails its checksum)');
});

test('a peer that never answers can hold only a bounded amount of memory; then it gets hints', () => {
  const stage = createStage();
  const [n1, n2, n3] = stage.peers;
  const record = recordAt('k', 'x'.repeat(1_048_576), 0);
  for (let i = 0; i < 70; i++) {
    const { answers } = stage.run(putOf('k', record));
    n1.answer({ kind: 'applied' });
    n2.answer({ kind: 'applied' });
    expect(answers).toMatchObject([{ code: undefined }]);
  }
  expect(n3.waiting).toHaveLength(64);
  expect(stage.hinted).toHaveLength(6);
});

test('the caller of a request that timed out may cancel the next one', async () => {
  const stage = createStage();
  const second = put({ deadlineMs: 20 });
  const first = put({ deadlineMs: 20 });
  first.onAnswer = (answer) => {
    first.answers.push(answer);
    stage.coordinator.cancel(second);
  };
  stage.run(first);
  stage.run(second);
  const third = stage.run(put({ deadlineMs: 20 }));
  await stage.time.advance(40);
  expect(first.answers).toMatchObject([{ code: 'TIMED_OUT' }]);
  expect(second.answers).toMatchObject([{ code: 'CANCELLED' }]);
  expect(third.answers).toMatchObject([{ code: 'TIMED_OUT' }]);
  expect(stage.coordinator.counters.inFlight).toBe(0);
  stage.coordinator.cancel(first);
  expect(first.answers).toHaveLength(1);
});

test('explain is refused when the node is overloaded or stopping', async () => {
  const stage = createStage({ maxOperations: 1, maxBytes: 1_000_000 });
  stage.run(put());
  await expect(stage.coordinator.explain(bytes('k'), 100)).rejects.toMatchObject({
    code: 'OVERLOADED',
  });
  void stage.coordinator.drain(0);
  await expect(stage.coordinator.explain(bytes('k'), 100)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
  });
});

test('a quarantined node issues no stamps, so its versions are right once its clock is', async () => {
  const stage = createStage();
  stage.quarantined = true;
  await expect(stage.coordinator.stamp()).rejects.toMatchObject({
    code: 'QUARANTINED',
    outcome: 'none',
  });
  stage.quarantined = false;
  await expect(stage.coordinator.stamp()).resolves.toBeDefined();
});

test.each([
  ['reads', () => getOf('k')],
  ['rounds', (key: string) => putOf(key, recordAt(key, 'v', 0), { level: 'LINEARIZABLE' })],
])('%s are refused while too many large records wait for a second replica', async (_, make) => {
  const stage = createStage({ maxOperations: 100, maxBytes: 250_000 });
  const record = recordAt('k', 'x'.repeat(100_000), -1);
  const [near, ...far] = stage.peers;
  Object.assign(near, {
    read: (call: ReadCall, slot: number) =>
      queueMicrotask(() => call.onRead(slot, { kind: 'found', header: record, record })),
    prepare: (call: PrepareCall, slot: number) =>
      queueMicrotask(() => call.onPrepared(slot, { kind: 'promised', record })),
  });
  for (const peer of far) peer.prepare = () => {};
  const codesOf = async (...keys: string[]) => {
    const operations = keys.map((key) => stage.run(make(key)));
    await stage.time.runReady();
    const codes = operations.map(({ answers }) => answers[0]?.code);
    for (const operation of operations) stage.coordinator.cancel(operation);
    return codes;
  };
  expect(await codesOf('a', 'b', 'c')).toEqual([undefined, undefined, 'OVERLOADED']);
  expect(await codesOf('d', 'e')).toEqual([undefined, undefined]);
});
