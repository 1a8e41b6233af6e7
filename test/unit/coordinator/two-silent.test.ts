// A QUORUM of five replicas is three, so a request must get past two silent replicas by hedging.
// The replicas are in memory and empty. Each test waits 200 ms, which allows several hedges of 20
// ms.

import { expect, test } from 'vitest';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { createWorld, getOf, NO_BYTES, START_MS, type World } from './fixture.js';
import { MemoryPeer } from './memory-peer.js';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';

const IDS = ['n1', 'n2', 'n3', 'n4', 'n5'];
/** Every pair of nodes other than the coordinator, n1. */
const PAIRS = IDS.slice(1).flatMap((a, at) => IDS.slice(at + 2).map((b) => [a, b]));

/**
 * Returns a cluster in which all five nodes hold every key, and the `silent` ones do not respond.
 */
function createWorldWithSilent(silent: readonly string[]): World {
  const time = createVirtualTime(START_MS);
  const members = IDS.map((id) => ({ id, address: `${id}:1`, zone: 'a' }));
  const peers = new Map(IDS.map((id) => [id, new MemoryPeer(id, time)]));
  for (const [id, peer] of peers) peer.delayMs = () => (silent.includes(id) ? 60_000 : 1);
  const peerOf = (id: string) => peers.get(id) as MemoryPeer;
  return createWorld({ placement: createPlacement(members, IDS.length), time, peerOf });
}

test.each(PAIRS)('reads succeed while %s and %s of five replicas are silent', async (...silent) => {
  const world = createWorldWithSilent(silent);
  const reads = Array.from({ length: 20 }, () => getOf('k', { deadlineMs: Infinity }));
  for (const read of reads) world.coordinator.execute(read);
  await world.time.advance(200);
  expect(reads.map(({ answers }) => answers)).toEqual(reads.map(() => [SUCCESS_RESPONSE]));
});

test.each(PAIRS)('scans succeed while %s and %s of five replicas are silent', async (...silent) => {
  const world = createWorldWithSilent(silent);
  const scan = {
    kind: 'scan',
    gte: NO_BYTES,
    lt: NO_BYTES,
    reverse: false,
    limit: 10,
    keysOnly: false,
    token: NO_BYTES,
    level: 'QUORUM',
    zone: '',
    timeoutMs: 5_000,
    traceparent: NO_BYTES,
  } as const;
  const deadlineMs = world.time.clock.monotonicMs() + scan.timeoutMs;
  const kinds: string[] = [];
  for (let i = 0; i < 20; i++)
    void world.coordinator.page(scan, deadlineMs).then(({ kind }) => kinds.push(kind));
  await world.time.advance(200);
  expect(kinds).toEqual(Array.from({ length: 20 }, () => 'page'));
});
