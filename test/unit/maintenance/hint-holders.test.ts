// A coordinator that is no replica of a key cannot deliver its hints. `keepHint(holder, target,
// key)` passes the hint to a replica, here n1, that will deliver the key to the target, n2 or n3.

import { describe, expect, test } from 'vitest';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { Peer, ReplicaFailure } from '../../../src/io/messages/peer.js';
import {
  createStoreHintsHandler,
  HintHolders,
} from '../../../src/maintenance/hints/hint-holders.js';
import { bytes, openTestReplica } from '../replica/fixtures.js';

const UNREACHABLE: ReplicaFailure = {
  kind: 'unreachable',
  code: 'UNAVAILABLE',
  message: 'not connected',
};

async function createFixture() {
  const { replica, time } = await openTestReplica(createMemoryStoreOpener());
  replica.registerHandler(
    'store-hints',
    createStoreHintsHandler(
      replica.hints,
      DEFAULT_LIMITS,
      (nodeId) => nodeId === 'n2' || nodeId === 'n3',
    ),
  );
  let asked = 0;
  let connected = true;
  const peer: Pick<Peer, 'callRpc'> = {
    async callRpc(kind, request, deadlineMs) {
      asked++;
      return connected ? replica.callRpc(kind, request, deadlineMs) : UNREACHABLE;
    },
  };
  const holders = new HintHolders({
    peerOf: (nodeId) => (nodeId === 'n1' ? (peer as Peer) : undefined),
    clock: time.clock,
    timers: time.timers,
  });
  return {
    replica,
    time,
    holders,
    asked: () => asked,
    disconnect: () => {
      connected = false;
    },
  };
}

describe('a coordinator that does not store a key', () => {
  test('asks a replica of the key to keep the hints, in batches', async () => {
    const { replica, time, holders, asked } = await createFixture();
    for (let i = 0; i < 1_000; i++) holders.keepHint('n1', 'n2', bytes(`key ${i}`));
    holders.keepHint('n1', 'n3', bytes('other'));
    await time.advance(100);
    expect(replica.hints.status().hinted).toEqual([
      { nodeId: 'n2', keys: 1_000 },
      { nodeId: 'n3', keys: 1 },
    ]);
    // One request for each target.
    expect(asked()).toBe(2);
    expect(holders.dropped).toBe(0);
  });

  test('counts the hints that it could not hand over', async () => {
    const { time, holders, disconnect } = await createFixture();
    disconnect();
    holders.keepHint('n1', 'n2', bytes('a'));
    holders.keepHint('stranger', 'n2', bytes('b'));
    await time.advance(100);
    expect(holders.dropped).toBe(2);
  });

  test('queues at most 10,000 hints, and counts the rest as dropped', async () => {
    const { replica, time, holders } = await createFixture();
    for (let i = 0; i < 10_005; i++) holders.keepHint('n1', 'n2', bytes(`key ${i}`));
    await time.advance(1_000);
    expect(replica.hints.hinted).toBe(10_000);
    expect(holders.dropped).toBe(5);
  });
});

describe('a replica that is asked to keep hints', () => {
  test('refuses unknown targets and invalid keys', async () => {
    const { replica } = await createFixture();
    const ask = (target: string, key: Uint8Array) =>
      replica.callRpc(
        'store-hints',
        { target, keys: [bytes('good'), key] },
        Number.POSITIVE_INFINITY,
      );
    // The holder itself, a non-member, an empty key, and a key that is one byte too long.
    for (const [target, key] of [
      ['n1', bytes('a')],
      ['n9', bytes('a')],
      ['n2', new Uint8Array(0)],
      ['n2', new Uint8Array(4_097)],
    ] as const) {
      expect(await ask(target, key)).toMatchObject({ kind: 'refused', code: 'INVALID_ARGUMENT' });
    }
    expect(replica.hints.hinted).toBe(0);
  });
});
