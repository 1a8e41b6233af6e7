// The coordinator's limits: invalid requests, admission control, draining, the circuit breaker, and
// memory. The coordinator is n1. Its three replicas are scripted: each call stays in the replica's
// `waiting` list until the test answers it.
//
// `recordAt(key, value, ms)` and `versionAt(ms)` take a time relative to the start of the test. A
// request collects the responses to its client in `answers`, and a response without a `code` is a
// success. The `outcome` of a failure is `none` if the request certainly had no effect, and
// otherwise `unknown`.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { PeerState } from '../../../src/coordinator/peers/peer-state.js';
import { decodeRecord, encodeRecord, HEADER_BYTES } from '../../../src/core/records/record.js';
import type { ApplyResponse, PrepareCall, ReadCall } from '../../../src/io/messages/peer.js';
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
import { idleNodeOptions } from './idle-node.js';

const NODES = ['n1', 'n2', 'n3'].map((id) => ({ id, zone: 'a' }));
const TIMED_OUT: ApplyResponse = { kind: 'failed', code: 'TIMED_OUT', message: 'no answer' };
const EXPIRING = recordAt('k', '', 0, { expiresAtMs: versionAt(0).wallMs + 1_000 });

interface BoundsFixture extends World {
  readonly peers: readonly [ScriptedPeer, ScriptedPeer, ScriptedPeer];
  run(operation: TestOperation): TestOperation;
}

function createFixture(inFlight?: { maxOperations: number; maxBytes: number }): BoundsFixture {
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
  const fixture = createFixture();
  const zone = 'z'.repeat(1_000_000);
  const { answers } = fixture.run(put({ level: 'LOCAL_ONE', zone }));
  expect(answers).toMatchObject([{ code: 'INVALID_ARGUMENT', outcome: 'none' }]);
  expect(answers[0]?.message).toBe('zone: 1000000 characters, the limit is 255');
});

test('random bytes instead of a record change nothing, and the node continues to serve', () => {
  const fixture = createFixture();
  fc.assert(
    fc.property(fc.uint8Array({ maxLength: 60 }), (record) => {
      const { answers } = fixture.run(putOf('k', record));
      expect(answers).toMatchObject([{ code: 'INVALID_ARGUMENT', outcome: 'none' }]);
      expect(answers[0]?.message).toMatch(/^record: /);
    }),
    { seed: 41, numRuns: 300 },
  );
  for (const { waiting } of fixture.peers) expect(waiting).toEqual([]);
  fixture.run(put());
  expect(fixture.peers[0].waiting).toHaveLength(1);
});

test('a record that is truncated or has one wrong bit is refused', () => {
  const fixture = createFixture();
  const record = recordAt('k', 'some value', 0);
  fc.assert(
    fc.property(fc.nat(record.length - 1), fc.nat(7), (at, bit) => {
      const changed = Uint8Array.from(record);
      changed[at] = (changed[at] as number) ^ (1 << bit);
      for (const bad of [changed, record.subarray(0, at)]) {
        expect(fixture.run(putOf('k', bad)).answers).toMatchObject([{ code: 'INVALID_ARGUMENT' }]);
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
    'a record with a field that only a round may write',
    putOf('k', recordAt('k', 'v', 0, { changed: versionAt(0) })),
    /^record: contains fields that only a LINEARIZABLE round/,
  ],
  [
    'an addition with a time to live whose record has none',
    put({ level: 'LINEARIZABLE', addWithTtl: 1 }),
    /^addWithTtl: needs a record with an expiry/,
  ],
  [
    'an addition with both add and addWithTtl',
    putOf('k', EXPIRING, { level: 'LINEARIZABLE', add: 1, addWithTtl: 1 }),
    /^addWithTtl: .* cannot be combined with add/,
  ],
  [
    'a plain addition with a time to live',
    putOf('k', EXPIRING, { addWithTtl: 1 }),
    /^addWithTtl: requires LINEARIZABLE/,
  ],
  [
    'a minVersion that is too short',
    getOf('k', { minVersion: new Uint8Array(3) }),
    /^minVersion: 3 bytes, a version has 16/,
  ],
])('%s is refused with an error that names the field and the rule', ([, operation, message]) => {
  const { answers } = createFixture().run(operation);
  expect(answers).toMatchObject([{ code: 'INVALID_ARGUMENT', outcome: 'none' }]);
  expect(answers[0]?.message).toMatch(message);
});

test('the largest allowed key and value are accepted', () => {
  const fixture = createFixture();
  const key = new Uint8Array(4_096).fill(255);
  const value = new Uint8Array(1_048_576);
  const record = encodeRecord(key, { version: versionAt(0), tombstone: false, value });
  expect(decodeRecord(record)?.value.length).toBe(value.length);
  fixture.run(operationOf('put', key, record));
  expect(fixture.peers[2].waiting).toHaveLength(1);
});

test('a request that arrives after its deadline is not started', () => {
  const fixture = createFixture();
  const late = fixture.run(put({ deadlineMs: 0 }));
  expect(late.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'none' }]);
  expect(fixture.peers[0].waiting).toEqual([]);
});

test('requests above the limit on their number are refused at once, and do not count as in flight', () => {
  const fixture = createFixture({ maxOperations: 2, maxBytes: 1_000_000 });
  fixture.run(put());
  fixture.run(getOf('k'));
  const shed = fixture.run(put());
  expect(shed.answers).toMatchObject([{ code: 'OVERLOADED', outcome: 'none' }]);
  expect(fixture.peers[0].waiting).toHaveLength(2);
  expect(fixture.coordinator.counters).toMatchObject({ shed: 1, inFlight: 2 });
  fixture.peers[0].answer({ kind: 'applied' });
  fixture.peers[1].answer({ kind: 'applied' });
  expect(fixture.coordinator.counters.inFlight).toBe(1);
  fixture.run(put());
  expect(fixture.coordinator.counters).toMatchObject({ shed: 1, inFlight: 2 });
});

test('requests above the limit on bytes are refused, unless nothing else is in flight', () => {
  const fixture = createFixture({ maxOperations: 100, maxBytes: 100 });
  const record = recordAt('k', 'x'.repeat(200), 0);
  expect(fixture.run(putOf('k', record)).answers).toEqual([]);
  expect(fixture.run(putOf('k', record)).answers).toMatchObject([{ code: 'OVERLOADED' }]);
});

test('a drain waits for the requests in flight, and refuses new ones', async () => {
  const fixture = createFixture();
  const begun = fixture.run(put());
  let isDrained = false;
  const drained = fixture.coordinator.drain(500).then(() => {
    isDrained = true;
    return undefined;
  });
  expect(fixture.run(put()).answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'none' }]);
  await fixture.time.runReady();
  expect(isDrained).toBe(false);
  fixture.peers[0].answer({ kind: 'applied' });
  fixture.peers[2].answer({ kind: 'applied' });
  expect(begun.answers).toMatchObject([{ code: undefined }]);
  await drained;
  expect(isDrained).toBe(true);
});

test('a drain ends after its grace period', async () => {
  const fixture = createFixture();
  fixture.run(put());
  const drained = fixture.coordinator.drain(50);
  await fixture.time.advance(50);
  await drained;
  expect(fixture.coordinator.counters.inFlight).toBe(1);
});

test('a peer counts as reachable only while calls can get to it, and never if it is not a member', () => {
  const fixture = createFixture();
  const [, n2] = fixture.peers;
  expect(['n2', 'n9'].map((id) => fixture.coordinator.canReach(id))).toEqual([true, false]);
  n2.connected = false;
  expect(fixture.coordinator.canReach('n2')).toBe(false);
});

test('calls that keep failing for over a second open the circuit breaker, and a response closes it', async () => {
  const fixture = createFixture();
  const [n1, n2, n3] = fixture.peers;
  // Four calls of 300 ms each take 1.2 s.
  for (let i = 0; i < 4; i++) {
    expect(fixture.coordinator.isCircuitOpen('n3')).toBe(false);
    fixture.run(put({ deadlineMs: Infinity }));
    n1.answer({ kind: 'applied' });
    n2.answer({ kind: 'applied' });
    await fixture.time.advance(300);
    n3.answer(TIMED_OUT);
  }
  expect(fixture.coordinator.isCircuitOpen('n3')).toBe(true);
  fixture.run(put({ deadlineMs: Infinity }));
  expect(n3.waiting).toEqual([]);
  expect(fixture.run(put({ level: 'ALL', deadlineMs: Infinity })).answers).toMatchObject([
    { code: 'NO_QUORUM', outcome: 'none' },
  ]);
  // Even without a successful ping, the peer is called again after two seconds.
  await fixture.time.advance(2_000);
  fixture.run(put({ deadlineMs: Infinity }));
  expect(n3.waiting).toHaveLength(1);
  n3.answer({ kind: 'applied' });
  expect(fixture.coordinator.isCircuitOpen('n3')).toBe(false);
  fixture.run(put({ deadlineMs: Infinity }));
  expect(n3.waiting).toHaveLength(1);
});

test('pings that fail for a second open the circuit breaker, and an answered ping closes it', async () => {
  const { coordinator, time } = createFixture();
  coordinator.recordPing('n2', /* roundTripMs */ undefined);
  expect(coordinator.isCircuitOpen('n2')).toBe(false);
  await time.advance(1_000);
  coordinator.recordPing('n2', undefined);
  expect(coordinator.isCircuitOpen('n2')).toBe(true);
  coordinator.recordPing('n2', /* roundTripMs */ 1);
  expect(coordinator.isCircuitOpen('n2')).toBe(false);
});

test('a call that fails at once does not open the circuit breaker, however old its request is', async () => {
  const fixture = createFixture();
  const [n1, n2, n3] = fixture.peers;
  for (let i = 0; i < 6; i++) {
    // Make both peers seem so slow that no read is hedged.
    for (const id of ['n2', 'n3']) fixture.coordinator.recordPing(id, 1_000);
    fixture.run(getOf('k', { deadlineMs: Infinity }));
    n1.answer({ kind: 'absent' });
    await fixture.time.advance(1_000);
    const [first, second] = n2.waiting.length > 0 ? [n2, n3] : [n3, n2];
    // After a second, the first peer refuses. Only then is the second called, and it fails at once.
    first.answer({ kind: 'refused', code: 'OVERLOADED', message: 'busy' });
    second.answer(TIMED_OUT);
  }
  expect(fixture.coordinator.isCircuitOpen('n2')).toBe(false);
  expect(fixture.coordinator.isCircuitOpen('n3')).toBe(false);
});

test('reads that wait for a silent peer are hedged, and later reads call another peer first', async () => {
  const fixture = createFixture();
  const [n1, n2, n3] = fixture.peers;
  fixture.coordinator.recordPing('n2', /* roundTripMs */ 1);
  fixture.coordinator.recordPing('n3', /* roundTripMs */ 2);
  for (let i = 0; i < 30; i++) {
    fixture.run(getOf('k', { deadlineMs: Infinity }));
    n1.answer({ kind: 'absent' });
  }
  // The peer counts as silent after 20 ms (MIN_SILENCE_MS).
  expect(n2.waiting).toHaveLength(30);
  await fixture.time.advance(15);
  expect(n3.waiting).toHaveLength(0);
  await fixture.time.advance(5);
  expect(n3.waiting).toHaveLength(30);
  for (let i = 0; i < 30; i++) n3.answer({ kind: 'absent' });
  const next = fixture.run(getOf('k', { deadlineMs: Infinity }));
  n1.answer({ kind: 'absent' });
  expect(n2.waiting).toHaveLength(30);
  n3.answer({ kind: 'absent' });
  expect(next.answers).toMatchObject([{ code: undefined }]);
});

test('calls that time out after a later call was answered do not open the circuit breaker', () => {
  const time = createVirtualTime(0);
  let nowMs = 0;
  const clock = { ...time.clock, monotonicMs: () => nowMs };
  const options = {
    ...idleNodeOptions(clock),
    nodeId: 'n1',
    peerOf: (id: string) => new ScriptedPeer(id),
    clock,
  };
  const peer = new PeerState({ id: 'n2', zone: 'a', address: 'n2:1' }, options);
  for (let i = 0; i < 10; i++) peer.recordCallSent(peer.writes, nowMs, /* bytes */ 0);
  nowMs = 1_000;
  peer.recordCallSent(peer.writes, nowMs, /* bytes */ 0);
  peer.recordResponse(peer.writes, { kind: 'applied' }, /* bytes */ 0, /* sentAtMs */ nowMs);
  nowMs = 2_000;
  for (let i = 0; i < 10; i++)
    peer.recordResponse(peer.writes, TIMED_OUT, /* bytes */ 0, /* sentAtMs */ 0);
  expect(peer.unavailableReason(nowMs)).toBeUndefined();
});

test('short deadlines of callers do not open the circuit breaker', async () => {
  const fixture = createFixture();
  for (let i = 0; i < 20; i++) {
    fixture.run(put({ deadlineMs: fixture.time.clock.monotonicMs() + 1 }));
    await fixture.time.advance(10);
    for (const peer of fixture.peers) peer.answer(TIMED_OUT);
  }
  expect(fixture.coordinator.isCircuitOpen('n2')).toBe(false);
});

test('the deadline timer runs only while requests are in flight', async () => {
  const fixture = createFixture();
  // `time.waiting` is the number of timers.
  expect(fixture.time.waiting).toBe(0);
  fixture.run(put());
  expect(fixture.time.waiting).toBe(1);
  fixture.peers[0].answer({ kind: 'applied' });
  fixture.peers[1].answer({ kind: 'applied' });
  await fixture.time.advance(10);
  expect(fixture.time.waiting).toBe(0);
});

test('explain shows what every replica holds, also if some cannot be reached, and repairs nothing', async () => {
  const fixture = createFixture();
  const [n1, n2, n3] = fixture.peers;
  n3.connected = false;
  const copies = fixture.coordinator.explain(bytes('k'), /* deadlineMs */ 100);
  n1.answer({ kind: 'absent' });
  await fixture.time.advance(110);
  expect(await copies).toMatchObject([
    { node: 'n1', response: { kind: 'absent' } },
    { node: 'n2', response: { kind: 'failed', code: 'TIMED_OUT' } },
    { node: 'n3', response: { kind: 'unreachable' } },
  ]);
  expect(n1.waiting).toEqual([]);
  n2.answer({ kind: 'absent' });
  expect(fixture.coordinator.counters.inFlight).toBe(0);
  await expect(fixture.coordinator.explain(NO_BYTES, 100)).rejects.toMatchObject({
    code: 'INVALID_ARGUMENT',
  });
});

test("the node's clock observes the version that a read returns", () => {
  const fixture = createFixture();
  fixture.run(getOf('k', { level: 'ONE' }));
  const record = recordAt('k', 'v', 7);
  fixture.peers[0].answer({ kind: 'found', header: record.subarray(0, HEADER_BYTES), record });
  expect(fixture.observed).toEqual([versionAt(7)]);
});

test('a record that was damaged on the network does not count as an answer', () => {
  const fixture = createFixture();
  const [n1, n2, n3] = fixture.peers;
  // Without the local replica, the record must come over the network.
  n1.connected = false;
  const record = recordAt('k', 'value', 7);
  const damaged = Uint8Array.from(record);
  // Damage a byte of the value.
  damaged[HEADER_BYTES + 2] = 0;
  const read = fixture.run(getOf('k'));
  n1.answer({ kind: 'failed', code: 'UNAVAILABLE', message: 'broken' });
  n2.answer({ kind: 'found', header: record.subarray(0, HEADER_BYTES) });
  n3.answer({ kind: 'found', header: damaged.subarray(0, HEADER_BYTES), record: damaged });
  expect(read.answers).toMatchObject([{ code: 'NO_QUORUM', outcome: 'none' }]);
  expect(read.answers[0]?.message).toContain('n3 refused (sent a record that fails its checksum)');
});

test('a peer that never answers is sent at most 64 MiB, and gets hints for further writes', () => {
  const fixture = createFixture();
  const [n1, n2, n3] = fixture.peers;
  const record = recordAt('k', 'x'.repeat(1_048_576), 0);
  // Each write has 1 MiB, so six of the 70 exceed the limit.
  for (let i = 0; i < 70; i++) {
    const { answers } = fixture.run(putOf('k', record));
    n1.answer({ kind: 'applied' });
    n2.answer({ kind: 'applied' });
    expect(answers).toMatchObject([{ code: undefined }]);
  }
  expect(n3.waiting).toHaveLength(64);
  expect(fixture.hinted).toHaveLength(6);
});

test('the caller of a request that timed out may cancel the next one', async () => {
  const fixture = createFixture();
  const second = put({ deadlineMs: 20 });
  const first = put({ deadlineMs: 20 });
  first.onResponse = (answer) => {
    first.answers.push(answer);
    fixture.coordinator.cancel(second);
  };
  fixture.run(first);
  fixture.run(second);
  const third = fixture.run(put({ deadlineMs: 20 }));
  await fixture.time.advance(40);
  expect(first.answers).toMatchObject([{ code: 'TIMED_OUT' }]);
  expect(second.answers).toMatchObject([{ code: 'CANCELLED' }]);
  expect(third.answers).toMatchObject([{ code: 'TIMED_OUT' }]);
  expect(fixture.coordinator.counters.inFlight).toBe(0);
  fixture.coordinator.cancel(first);
  expect(first.answers).toHaveLength(1);
});

test('explain is refused when the node is overloaded or stopping', async () => {
  const fixture = createFixture({ maxOperations: 1, maxBytes: 1_000_000 });
  fixture.run(put());
  await expect(fixture.coordinator.explain(bytes('k'), 100)).rejects.toMatchObject({
    code: 'OVERLOADED',
  });
  void fixture.coordinator.drain(0);
  await expect(fixture.coordinator.explain(bytes('k'), 100)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
  });
});

test('a quarantined node stamps no write until its quarantine ends', async () => {
  const fixture = createFixture();
  fixture.quarantined = true;
  await expect(fixture.coordinator.stamp()).rejects.toMatchObject({
    code: 'QUARANTINED',
    outcome: 'none',
  });
  fixture.quarantined = false;
  await expect(fixture.coordinator.stamp()).resolves.toBeDefined();
});

test.each([
  ['reads', () => getOf('k')],
  ['rounds', (key: string) => putOf(key, recordAt(key, 'v', 0), { level: 'LINEARIZABLE' })],
])('%s are refused while too many large records wait for a second replica', async (_, make) => {
  // The limit has room for two of these records, but not for three.
  const fixture = createFixture({ maxOperations: 100, maxBytes: 250_000 });
  const record = recordAt('k', 'x'.repeat(100_000), -1);
  const [near, ...far] = fixture.peers;
  // The local replica responds at once with the large record. The others never respond.
  Object.assign(near, {
    read: (call: ReadCall, slot: number) =>
      queueMicrotask(() => call.onRead(slot, { kind: 'found', header: record, record })),
    prepare: (call: PrepareCall, slot: number) =>
      queueMicrotask(() => call.onPrepared(slot, { kind: 'promised', record })),
  });
  for (const peer of far) peer.prepare = () => {};
  const codesOf = async (...keys: string[]) => {
    const operations = keys.map((key) => fixture.run(make(key)));
    await fixture.time.runReady();
    const codes = operations.map(({ answers }) => answers[0]?.code);
    for (const operation of operations) fixture.coordinator.cancel(operation);
    return codes;
  };
  expect(await codesOf('a', 'b', 'c')).toEqual([undefined, undefined, 'OVERLOADED']);
  // The canceled requests have released their memory.
  expect(await codesOf('d', 'e')).toEqual([undefined, undefined]);
});
