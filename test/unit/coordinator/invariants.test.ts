import { afterEach, expect, test, vi } from 'vitest';
import type { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { ReadTally } from '../../../src/core/quorums/read-tally.js';
import { createWorld, getOf, placementOf } from './fixture.js';
import { Cluster, NODES, recordFor } from './rounds-cluster.js';
import { ScriptedPeer } from './scripted-peer.js';

afterEach(() => {
  vi.restoreAllMocks();
});

const peerOf = (nodeId: string): ScriptedPeer => new ScriptedPeer(nodeId, () => {});

/** A coordinator for keys that all have these replicas. */
function coordinatorOf(replicas: readonly number[]): NodeCoordinator {
  const placement = placementOf(NODES, () => replicas);
  return createWorld({ placement, peerOf }).coordinator;
}

test('a node never counts as two replicas of a key', () => {
  const defect = expect.objectContaining({ code: 'INTERNAL' }) as Error;
  expect(() => coordinatorOf([0, 1, 1]).execute(getOf('k'))).toThrow(defect);
  expect(() => coordinatorOf([0, 1, 3]).execute(getOf('k'))).toThrow(defect);
});

test('a read does not return a record that too few replicas hold', async () => {
  const cluster = await Cluster.start();
  await cluster.plain(0, 'a');
  vi.spyOn(ReadTally.prototype, 'next').mockReturnValueOnce({ kind: 'respond' });
  const answer = await cluster.run(0, getOf('k', { deadlineMs: Infinity }));
  expect(answer).toMatchObject({ code: 'INTERNAL', record: undefined });
  expect(answer.message).toMatch(/^QUORUM needs 2 of 3 replicas, 1 answered/);
});

test('a round never proposes a record whose version is not its ballot', async () => {
  const cluster = await Cluster.start();
  vi.spyOn(Round.prototype, 'propose').mockImplementationOnce(function (this: Round) {
    this.propose(recordFor('b', cluster.id()));
  });
  expect(await cluster.put(0, 'a')).toMatchObject({ code: 'INTERNAL', outcome: 'none' });
  expect(cluster.accepts).toBe(0);
  // The key is free for the next request.
  expect((await cluster.put(0, 'c')).code).toBeUndefined();
  expect(await cluster.get(1)).toBe('c');
});
