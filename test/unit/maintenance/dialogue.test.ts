import { describe, expect, test, vi } from 'vitest';
import type { Peer } from '../../../src/io/messages/peer.js';
import {
  ComparisonSession,
  type ComparisonSessionOptions,
} from '../../../src/maintenance/anti-entropy/comparison-session.js';
import { Pacer } from '../../../src/maintenance/pace.js';
import { collectGarbage } from '../../support/collect-garbage.js';
import { createVirtualTime, type VirtualTime } from '../../support/virtual-time.js';

/** Answers each `keys` request with a different key. */
function answering(nodeId: string, answer: () => object | Promise<object>): Peer {
  return { nodeId, connected: true, callRpc: async () => answer() } as unknown as Peer;
}

function dialogueWith(
  peer: Peer,
  time: VirtualTime,
  options: Partial<ComparisonSessionOptions> = {},
): ComparisonSession {
  const { clock, timers } = time;
  const pace = new Pacer(clock, timers, () => false, 0);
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

const KEYS = { from: 'n1', partition: 0, segments: [0] };

test('a dialogue keeps no answers in memory, however long it lasts', async () => {
  const answered: WeakRef<object>[] = [];
  const peer = answering('n2', () => {
    const reply = { kind: 'reply', keys: [new Uint8Array(1_024)] };
    answered.push(new WeakRef(reply));
    return reply;
  });
  const dialogue = dialogueWith(peer, createVirtualTime());
  for (let i = 0; i < 100; i++) await dialogue.callPeer('keys', KEYS);
  await collectGarbage();
  const kept = answered.filter((reply) => reply.deref() !== undefined).length;
  expect(dialogue.hasEnded).toBe(false);
  expect(kept).toBeLessThan(10);
});

test('the end of a dialogue releases all waiting calls', async () => {
  const time = createVirtualTime();
  const peer = answering('n2', () => new Promise(() => {}));
  const dialogue = dialogueWith(peer, time);
  const asked = Promise.all([dialogue.callPeer('keys', KEYS), dialogue.wait(1e9)]);
  const over = dialogue.whenEnded();
  await time.advance(1_000);
  expect(await asked).toEqual([undefined, undefined]);
  await over;
  await dialogue.whenEnded();
  await dialogue.wait(1e9);
  expect(await dialogue.callPeer('keys', KEYS)).toBeUndefined();
  expect(dialogue.finish({ end: 'complete' }).end).toBe('late');
});

const REPLY = { kind: 'reply', keys: [new Uint8Array(100)], committed: new Uint8Array(16) };
const HEALTHY = answering('n2', () => REPLY);

test('only messages to and from the peer count as traffic', async () => {
  const dialogue = dialogueWith(HEALTHY, createVirtualTime());
  await dialogue.listBoth(KEYS);
  expect(dialogue.traffic).toEqual({
    requests: 1,
    bytesSent: 40 + 2,
    bytesReceived: 40 + 102 + 16,
    recordBytes: 0,
  });
});

test.each([
  [60_000, [10_000, 3_000]],
  [5_000, [5_000, 3_000]],
])('with %i ms left, keys and digests get the timeouts %j', async (leftMs, timeoutsMs) => {
  const time = createVirtualTime();
  const nowMs = time.clock.monotonicMs();
  const peer = answering('n2', () => REPLY);
  const ask = vi.spyOn(peer, 'callRpc');
  const dialogue = dialogueWith(peer, time, { deadlineMs: nowMs + leftMs });
  await dialogue.callPeer('keys', KEYS);
  await dialogue.callPeer('segments', { ...KEYS, groups: new Uint8Array(0), wide: false });
  expect(ask.mock.calls.map((call) => call[2] - nowMs)).toEqual(timeoutsMs);
});

test('a dialogue that begins late or aborted sends nothing', async () => {
  const time = createVirtualTime();
  const answer = vi.fn<() => object>(() => REPLY);
  for (const options of [{ deadlineMs: time.clock.monotonicMs() }, { signal: AbortSignal.abort() }])
    await dialogueWith(answering('n2', answer), time, options).callPeer('keys', KEYS);
  expect(answer).not.toHaveBeenCalled();
});

describe.each(['self', 'peer'] as const)('if the replica "%s"', (side) => {
  const createWith = (answer: () => object, time = createVirtualTime()) =>
    dialogueWith(HEALTHY, time, { [side]: answering('bad', answer) });

  test('never answers, the answer of the other one is not used', async () => {
    const time = createVirtualTime();
    const dialogue = createWith(() => new Promise(() => {}), time);
    const answers = Promise.all([dialogue.listBoth(KEYS), dialogue.callBoth('keys', KEYS)]);
    await time.advance(1_000);
    expect(await answers).toEqual([undefined, undefined]);
  });

  test.each([
    ['refused', 'OVERLOADED'],
    ['failed', 'STORE_FAILED'],
  ])('has %s a list with %s, it alone is blamed', async (kind, code) => {
    const dialogue = createWith(() => ({ kind, code, message: 'no' }));
    expect(await dialogue.listBoth(KEYS)).toBeUndefined();
    dialogue.fail('n2', { kind: 'failed', code: 'UNAVAILABLE', message: 'later' });
    expect([dialogue.failedNodeId, dialogue.finish({ end: 'complete' }).reason]).toEqual([
      'bad',
      'bad: no',
    ]);
  });

  test('sends digests of the wrong length, the reason names it', () => {
    const dialogue = createWith(() => REPLY);
    const digests = { self: new Uint8Array(8), peer: new Uint8Array(8), [side]: new Uint8Array(3) };
    expect(dialogue.expectBytes(digests.self, digests.peer, 8)).toBe(false);
    expect(dialogue.finish({ end: 'complete' }).reason).toContain('bad: returned 3 bytes');
  });
});
