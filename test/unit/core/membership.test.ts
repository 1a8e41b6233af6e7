// The view that n1 has of the members, by SWIM gossip. A node raises its *generation* when it
// starts or refutes a suspicion. The higher generation wins, and 0 means that nobody has heard from
// the node. `apply` returns `old` for an update that changes nothing, `refuted` for a false one
// about n1, and `stranger` for an invalid one. The last argument of `apply`, `suspect` and
// `endRound` is the time.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  MAX_GOSSIP_UPDATES,
  Membership,
  computeSuspicionRounds,
  type MemberStatus,
  type GossipUpdate,
} from '../../../src/core/cluster/membership.js';

const IDS = ['n1', 'n2', 'n3', 'n4'];
const OWN_GENERATION = 100;
/** After this many messages, no update is still being passed on as new. */
const MANY_MESSAGES = 100;

function membership(ids: readonly string[] = IDS): Membership {
  return new Membership(
    'n1',
    OWN_GENERATION,
    ids.map((id) => ({ id, address: `${id}:1` })),
    /* nowMs */ 0,
  );
}

const STATUSES: readonly MemberStatus[] = ['alive', 'suspect', 'dead'];

/** Each generation of a node has one address, because a node announces both together. */
const updates: fc.Arbitrary<GossipUpdate> = fc
  .record({
    nodeId: fc.constantFrom(...IDS),
    generation: fc.nat(5),
    status: fc.constantFrom(...STATUSES),
  })
  .map((update) => ({ ...update, address: `${update.nodeId}:${update.generation}` }));

const isHeardOf = ({ generation }: GossipUpdate): boolean => generation > 0;
const onlyN3Responds = (id: string): boolean => id === 'n3';

function applyAll(members: Membership, list: readonly GossipUpdate[]): Membership {
  for (const update of list) members.apply(update, 0);
  return members;
}

test('nodes that received the same updates agree, in any order and with any repetition', () => {
  fc.assert(
    fc.property(
      fc.array(updates, { maxLength: 30 }).chain((list) =>
        fc.tuple(
          fc.constant(list),
          fc.shuffledSubarray([...list, ...list], {
            minLength: 2 * list.length,
            maxLength: 2 * list.length,
          }),
        ),
      ),
      ([one, other]) => {
        const believed = applyAll(membership(), one).all.filter(({ nodeId }) => nodeId !== 'n1');
        const again = applyAll(membership(), other).all.filter(({ nodeId }) => nodeId !== 'n1');
        expect(again.filter(isHeardOf)).toEqual(believed.filter(isHeardOf));
        expect(again.map(({ status }) => status)).toEqual(believed.map(({ status }) => status));
      },
    ),
    { seed: 1 },
  );
});

test('a node refutes every false update about itself with a higher generation, and no true one', () => {
  fc.assert(
    fc.property(
      fc.nat(200),
      fc.constantFrom(...STATUSES),
      fc.boolean(),
      (generation, status, hasOwnAddress) => {
        const members = membership();
        const address = hasOwnAddress ? 'n1:1' : 'n1:2';
        const untrue =
          generation > OWN_GENERATION ||
          (generation === OWN_GENERATION && (status !== 'alive' || !hasOwnAddress));
        const outcome = members.apply({ nodeId: 'n1', address, generation, status }, 0);
        expect(outcome).toBe(untrue ? 'refuted' : 'old');
        expect(members.self).toEqual({
          nodeId: 'n1',
          address: 'n1:1',
          generation: untrue ? generation + 1 : OWN_GENERATION,
          status: 'alive',
        });
      },
    ),
    { seed: 2 },
  );
});

test('a refutation wins over suspicion and death, and is passed on', () => {
  const members = membership();
  members.apply({ nodeId: 'n2', address: 'n2:1', generation: 7, status: 'alive' }, 0);
  expect(members.suspect('n2', 1)).toBe(true);
  // False means that n2 was suspected already.
  expect(members.suspect('n2', 1)).toBe(false);
  members.apply({ nodeId: 'n2', address: 'n2:1', generation: 7, status: 'dead' }, 2);
  expect(members.get('n2')?.status).toBe('dead');
  members.apply({ nodeId: 'n2', address: 'n2:9', generation: 8, status: 'alive' }, 3);
  expect(members.get('n2')).toMatchObject({ status: 'alive', address: 'n2:9' });
  expect(members.suspects).toEqual([]);
  expect(members.selectUpdates('n3')).toContainEqual(members.get('n2'));
});

test('a suspected node is declared dead after its rounds, which restart after a pause and do not count while it answers', () => {
  const members = membership();
  const rounds = computeSuspicionRounds(IDS.length);
  members.suspect('n2', 0);
  members.suspect('n3', 0);
  for (let i = 0; i < rounds; i++) expect(members.endRound(onlyN3Responds, i)).toEqual([]);
  // n1 calls this after its own process was paused. `endRound` returns the newly dead members.
  members.restartSuspicions();
  for (let i = 0; i < rounds; i++) expect(members.endRound(onlyN3Responds, i)).toEqual([]);
  expect(members.endRound(onlyN3Responds, 99)).toEqual(['n2']);
  expect([members.get('n2')?.status, members.sinceMs('n2')]).toEqual(['dead', 99]);
  expect(members.suspects).toEqual(['n3']);
});

test('a message is bounded, names no member twice, starts with the sender, and tells the receiver what is believed about it', () => {
  const ids = Array.from({ length: 50 }, (_, i) => `n${i + 1}`);
  const members = membership(ids);
  for (const id of ids.slice(1)) {
    members.apply({ nodeId: id, address: `${id}:1`, generation: 3, status: 'suspect' }, 0);
  }
  for (const to of ids.slice(1)) {
    const news = members.selectUpdates(to);
    expect(news.length).toBeLessThanOrEqual(MAX_GOSSIP_UPDATES);
    expect(new Set(news.map(({ nodeId }) => nodeId)).size).toBe(news.length);
    expect(news[0]).toEqual(members.self);
    expect(news[1]).toEqual(members.get(to));
  }
});

test('new updates are passed on a bounded number of times, and afterwards the members take turns', () => {
  const members = membership();
  members.apply({ nodeId: 'n2', address: 'n2:1', generation: 3, status: 'alive' }, 0);
  for (let i = 0; i < MANY_MESSAGES; i++) members.selectUpdates('n3');
  const told = [
    members.selectUpdates('n3'),
    members.selectUpdates('n3'),
    members.selectUpdates('n3'),
    members.selectUpdates('n3'),
  ];
  // Each message has only the sender, and one member in round-robin order.
  for (const news of told) expect(news.length).toBeLessThanOrEqual(2);
  expect(new Set(told.flat().map(({ nodeId }) => nodeId))).toEqual(new Set(IDS));
});

test('a receiver is told if a higher generation of it is known, so that it notices a start with a clock that went back', () => {
  const members = membership();
  members.apply({ nodeId: 'n2', address: 'n2:1', generation: 9, status: 'alive' }, 0);
  for (let i = 0; i < MANY_MESSAGES; i++) members.selectUpdates('n3');
  const selfReport: GossipUpdate = {
    nodeId: 'n2',
    address: 'n2:1',
    generation: 5,
    status: 'alive',
  };
  expect(members.selectUpdates('n2', selfReport)[1]).toEqual(members.get('n2'));
});

test.for([
  { nodeId: 'n9', address: 'x:1', generation: 3, status: 'alive' },
  { nodeId: 'n2', address: 'x:1', generation: Number.MAX_VALUE, status: 'alive' },
  { nodeId: 'n1', address: 'x:1', generation: Number.NaN, status: 'dead' },
] as const)(
  'an update about an unknown node, or with an impossible generation, is ignored ($nodeId)',
  (update) => {
    const members = membership();
    const before = members.all;
    expect(members.apply(update, 0)).toBe('stranger');
    expect(members.all).toEqual(before);
  },
);
