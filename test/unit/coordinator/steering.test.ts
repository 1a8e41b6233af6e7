// How the status that gossip reports for a node affects the calls that a coordinator sends to it.
//
// A scripted replica keeps its calls in `waiting`, until `answer` responds to the oldest. A request
// collects the responses to its client in `answers`, and a response without a `code` is a success.

import { expect, test } from 'vitest';
import {
  createWorld,
  getOf,
  placementOf,
  putOf,
  recordAt,
  type TestOperation,
  type World,
} from './fixture.js';
import { ScriptedPeer } from './scripted-peer.js';

const NODES = ['n1', 'n2', 'n3', 'n4'].map((id) => ({ id, zone: 'a' }));

interface SteeringFixture extends World {
  readonly peers: readonly ScriptedPeer[];
  run(operation: TestOperation): TestOperation;
  /** The nodes that have an unanswered call. */
  asked(): readonly string[];
}

/** n4 coordinates. n1, n2 and n3 hold replicas of everything. */
function createFixture(): SteeringFixture {
  const peers = NODES.map(({ id }) => new ScriptedPeer(id));
  const world = createWorld({
    self: 'n4',
    placement: placementOf(NODES, () => [0, 1, 2]),
    peerOf: (nodeId) => peers.find((peer) => peer.nodeId === nodeId) as ScriptedPeer,
  });
  return Object.assign(world, {
    peers,
    run(operation: TestOperation) {
      world.coordinator.execute(operation);
      return operation;
    },
    asked: () => peers.filter(({ waiting }) => waiting.length > 0).map(({ nodeId }) => nodeId),
  });
}

const put = (): TestOperation => putOf('k', recordAt('k', 'v', 0), { receipt: true });

test('a dead node gets a hint instead of the write, and the receipt lists it as unreachable', () => {
  const fixture = createFixture();
  const [n1, n2, n3] = fixture.peers;
  fixture.coordinator.setGossipStatus('n3', 'dead');
  const { answers } = fixture.run(put());
  expect(fixture.asked()).toEqual(['n1', 'n2']);
  n1?.answer({ kind: 'applied' });
  n2?.answer({ kind: 'applied' });
  expect(answers).toMatchObject([{ code: undefined }]);
  expect(answers[0]?.receipt?.replicas[2]).toMatchObject({ node: 'n3', result: 'unreachable' });
  // n3 gets a hint for the key k.
  expect(fixture.hinted).toEqual(['n3 k']);
  fixture.coordinator.setGossipStatus('n3', 'alive');
  fixture.run(put());
  expect(n3?.waiting).toHaveLength(1);
});

test('a suspected node is read last, but still written to', () => {
  const fixture = createFixture();
  fixture.coordinator.setGossipStatus('n1', 'suspect');
  fixture.run(getOf('k'));
  expect(fixture.asked()).toEqual(['n2', 'n3']);
  fixture.run(put());
  expect(fixture.asked()).toEqual(['n1', 'n2', 'n3']);
});

test('a suspected or dead node that answers is used again at once, and is reported alive once', () => {
  const fixture = createFixture();
  const [n1, , n3] = fixture.peers;
  fixture.run(put());
  fixture.coordinator.setGossipStatus('n1', 'suspect');
  fixture.coordinator.setGossipStatus('n3', 'dead');
  n1?.answer({ kind: 'applied' });
  n3?.answer({ kind: 'refused', code: 'OVERLOADED', message: 'busy' });
  // `alive` lists the nodes that the coordinator has reported to gossip as responsive.
  expect(fixture.alive).toEqual(['n1', 'n3']);
  fixture.run(put());
  expect(n3?.waiting).toHaveLength(1);
  n1?.answer({ kind: 'applied' });
  expect(fixture.alive).toEqual(['n1', 'n3']);
});

test('a failed call does not make a dead node alive', () => {
  const fixture = createFixture();
  fixture.run(put());
  fixture.coordinator.setGossipStatus('n3', 'dead');
  fixture.peers[2]?.answer({ kind: 'failed', code: 'UNAVAILABLE', message: 'the channel broke' });
  expect(fixture.alive).toEqual([]);
  fixture.run(put());
  expect(fixture.asked()).not.toContain('n3');
});
