// Tests endpoints that are not a node's own address, such as a load balancer.
//
// The nodes are fakes in virtual time, at n1:7101 to n3:7101. `cluster.aliases` makes an endpoint
// lead to another address, `cluster.opened` lists every dial, and `cluster.route` the nodes that
// were called.

import { describe, expect, test } from 'vitest';
import { FakeCluster, type Behavior } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

const BALANCER = 'balancer:7101';
const FROZEN: Behavior = { kind: 'hang', stores: false };
const CUT_OFF: Behavior = { kind: 'refuse', code: 'NO_QUORUM', outcome: 'none' };

/** A client whose balancer leads to n1. With `isHidden`, the members' addresses lead nowhere. */
async function throughBalancer(isHidden: boolean) {
  const cluster = new FakeCluster();
  if (isHidden) cluster.members = cluster.members.map((m) => ({ ...m, address: `${m.id}.lan:1` }));
  cluster.aliases.set(BALANCER, 'n1:7101');
  const kv = await cluster.connect({ endpoints: BALANCER });
  const dials = () => cluster.opened.filter((endpoint) => endpoint === BALANCER).length;
  const links = () => cluster.openLinks.map(({ endpoint }) => endpoint).sort();
  return { cluster, kv, dials, links };
}

test('a link through a balancer is replaced by a direct link to its node', async () => {
  const { links } = await throughBalancer(/* isHidden */ false);
  expect(links()).toEqual(['n1:7101', 'n2:7101', 'n3:7101']);
});

test('a member gets its link again after its address has led to another member', async () => {
  const cluster = new FakeCluster();
  cluster.aliases.set('n2:7101', 'n1:7101');
  const kv = await cluster.connect();
  const connected = () => kv.cluster().members.map((member) => member.connected);
  expect(connected()).toEqual([true, false, true]);
  cluster.aliases.clear();
  // Just over the interval at which the SDK pings its nodes.
  await cluster.time.advance(2_100);
  expect(connected()).toEqual([true, true, true]);
});

test('an address that leads to a former member is not dialed in a loop', async () => {
  const cluster = new FakeCluster();
  cluster.members = cluster.members.slice(0, 2);
  cluster.aliases.set('n2:7101', 'n3:7101');
  await cluster.connect();
  await cluster.time.advance(10_000);
  expect(cluster.opened.filter((endpoint) => endpoint === 'n2:7101').length).toBeLessThan(10);
});

test('the unreachable address of a node behind a balancer is dialed rarely, but at once when the link through the balancer fails', async () => {
  const { cluster, links } = await throughBalancer(/* isHidden */ true);
  await cluster.time.advance(10_000);
  expect(links()).not.toContain('n1.lan:1');
  // Stopping n1 breaks the link through the balancer.
  cluster.node('n1').setUp(false);
  expect(links()).toContain('n1.lan:1');
});

describe('a client that reaches only a balancer', () => {
  test.each([
    ['is frozen', FROZEN],
    ['has no majority', CUT_OFF],
  ])('is served by another node within half a second if its node %s', async (_, behavior) => {
    const { cluster, kv } = await throughBalancer(/* isHidden */ true);
    cluster.node('n1').behavior = behavior;
    cluster.aliases.set(BALANCER, 'n2:7101');
    await runUntilResolved(cluster, kv.put('k', 'v', { timeoutMs: 500 }));
    expect(cluster.route.at(-1)).toBe('n2');
  });

  test('dials with backoff and keeps no further link, if the balancer has only that node', async () => {
    const { cluster, kv, dials, links } = await throughBalancer(/* isHidden */ true);
    cluster.node('n1').behavior = FROZEN;
    const puts = Array.from({ length: 100 }, (_, i) => kv.put(`k${i}`, 'v', { timeoutMs: 10_000 }));
    await runUntilSettled(cluster, Promise.allSettled(puts));
    expect(dials()).toBeLessThan(20);
    await cluster.time.advance(100);
    expect(links().filter((endpoint) => endpoint === BALANCER)).toHaveLength(1);
  });

  test('does not dial for a node that is only far away', async () => {
    const { cluster, kv, dials } = await throughBalancer(/* isHidden */ true);
    cluster.node('n1').roundTripMs = 400;
    cluster.node('n1').behavior = { kind: 'serve', delayMs: 400 };
    // By then the client knows the distance, and rereads the member list only every 30 s.
    await cluster.time.advance(33_000);
    const before = dials();
    for (let i = 0; i < 20; i++) await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(dials()).toBe(before);
  });
});
