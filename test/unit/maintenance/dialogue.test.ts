// A `ComparisonSession` makes the calls of one anti-entropy comparison to two replicas, `self` and
// `peer`. Once it has ended, its calls return undefined. `finish` returns how it ended: `late`
// means that its deadline passed.

import { describe, expect, test, vi } from 'vitest';
import type { Peer } from '../../../src/io/messages/peer.js';
import {
  ComparisonSession,
  type ComparisonSessionOptions,
} from '../../../src/maintenance/anti-entropy/comparison-session.js';
import { Pacer } from '../../../src/maintenance/pace.js';
import { collectGarbage } from '../../support/collect-garbage.js';
import { createVirtualTime, type VirtualTime } from '../../support/virtual-time.js';

/** Returns a peer that answers every RPC with the result of `answer`. */
function createPeer(nodeId: string, answer: () => object | Promise<object>): Peer {
  return { nodeId, connected: true, callRpc: async () => answer() } as unknown as Peer;
}

/** Returns a session that ends after one second. By default, `peer` is both of its replicas. */
function createSession(
  peer: Peer,
  time: VirtualTime,
  options: Partial<ComparisonSessionOptions> = {},
): ComparisonSession {
  const { clock, timers } = time;
  const pace = new Pacer(clock, timers, /* isBusy */ () => false, /* pauseRatio */ 0);
  const deadlineMs = clock.monotonicMs() + 1_000;
  const signal = undefined;
  return new ComparisonSession({
    keyGroups: false,
    placementVersion: 1,
    from: 'n1',
    self: peer,
    peer,
    clock,
    timers,
    pace,
    deadlineMs,
    signal,
    ...options,
  });
}

const KEYS_REQUEST = { from: 'n1', partition: 0, segments: [0] };

test('a session keeps no answers in memory, however long it lasts', async () => {
  const answered: WeakRef<object>[] = [];
  const peer = createPeer('n2', () => {
    const reply = { kind: 'reply', keys: [new Uint8Array(1_024)] };
    answered.push(new WeakRef(reply));
    return reply;
  });
  const session = createSession(peer, createVirtualTime());
  for (let i = 0; i < 100; i++) await session.callPeer('keys', KEYS_REQUEST);
  await collectGarbage();
  const kept = answered.filter((reply) => reply.deref() !== undefined).length;
  expect(session.hasEnded).toBe(false);
  // A leak would keep all 100.
  expect(kept).toBeLessThan(10);
});

test('the end of a session releases all waiting calls', async () => {
  const time = createVirtualTime();
  const peer = createPeer('n2', () => new Promise(() => {}));
  const session = createSession(peer, time);
  const asked = Promise.all([session.callPeer('keys', KEYS_REQUEST), session.wait(1e9)]);
  const over = session.whenEnded();
  await time.advance(1_000);
  expect(await asked).toEqual([undefined, undefined]);
  await over;
  await session.whenEnded();
  await session.wait(1e9);
  expect(await session.callPeer('keys', KEYS_REQUEST)).toBeUndefined();
  expect(session.finish({ end: 'complete' }).end).toBe('late');
});

const REPLY = { kind: 'reply', keys: [new Uint8Array(100)], committed: new Uint8Array(16) };
const HEALTHY = createPeer('n2', () => REPLY);

test('only messages to and from the peer count as traffic', async () => {
  const session = createSession(HEALTHY, createVirtualTime());
  await session.listBoth(KEYS_REQUEST);
  // A message counts as 40 bytes, plus its byte arrays, plus 2 bytes for each list element.
  expect(session.traffic).toEqual({
    requests: 1,
    bytesSent: 40 + 2,
    bytesReceived: 40 + 102 + 16,
    recordBytes: 0,
  });
});

test.each([
  { leftMs: 60_000, timeoutsMs: [10_000, 3_000] },
  { leftMs: 5_000, timeoutsMs: [5_000, 3_000] },
])(
  'with $leftMs ms left, requests for keys and digests get the timeouts $timeoutsMs',
  async ({ leftMs, timeoutsMs }) => {
    const time = createVirtualTime();
    const nowMs = time.clock.monotonicMs();
    const peer = createPeer('n2', () => REPLY);
    const ask = vi.spyOn(peer, 'callRpc');
    const session = createSession(peer, time, { deadlineMs: nowMs + leftMs });
    await session.callPeer('keys', KEYS_REQUEST);
    await session.callPeer('segments', { ...KEYS_REQUEST, groups: new Uint8Array(0), wide: false });
    expect(ask.mock.calls.map((call) => call[2] - nowMs)).toEqual(timeoutsMs);
  },
);

test('a session that begins after its deadline, or aborted, sends nothing', async () => {
  const time = createVirtualTime();
  const answer = vi.fn<() => object>(() => REPLY);
  for (const options of [{ deadlineMs: time.clock.monotonicMs() }, { signal: AbortSignal.abort() }])
    await createSession(createPeer('n2', answer), time, options).callPeer('keys', KEYS_REQUEST);
  expect(answer).not.toHaveBeenCalled();
});

describe.each(['self', 'peer'] as const)('if the replica "%s"', (side) => {
  const createWith = (answer: () => object, time = createVirtualTime()) =>
    createSession(HEALTHY, time, { [side]: createPeer('bad', answer) });

  test("never answers, the other replica's answer is not used", async () => {
    const time = createVirtualTime();
    const session = createWith(() => new Promise(() => {}), time);
    const answers = Promise.all([
      session.listBoth(KEYS_REQUEST),
      session.callBoth('keys', KEYS_REQUEST),
    ]);
    await time.advance(1_000);
    expect(await answers).toEqual([undefined, undefined]);
  });

  test.each([
    ['refuses to list its keys', { kind: 'refused', code: 'OVERLOADED' }],
    ['fails to list its keys', { kind: 'failed', code: 'STORE_FAILED' }],
  ])('%s, only that replica is blamed', async (_, { kind, code }) => {
    const session = createWith(() => ({ kind, code, message: 'no' }));
    expect(await session.listBoth(KEYS_REQUEST)).toBeUndefined();
    // A later failure of the other replica must not replace the first.
    session.fail('n2', { kind: 'failed', code: 'UNAVAILABLE', message: 'later' });
    expect([session.failedNodeId, session.finish({ end: 'complete' }).reason]).toEqual([
      'bad',
      'bad: no',
    ]);
  });

  test('sends digests of the wrong length, the reason names it', () => {
    const session = createWith(() => REPLY);
    const digests = { self: new Uint8Array(8), peer: new Uint8Array(8), [side]: new Uint8Array(3) };
    expect(session.expectBytes(digests.self, digests.peer, 8)).toBe(false);
    expect(session.finish({ end: 'complete' }).reason).toContain('bad: returned 3 bytes');
  });
});
