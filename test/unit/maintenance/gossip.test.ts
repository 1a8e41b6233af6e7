// Gossip among nodes that do nothing else, on a simulated network. Time is counted in gossip
// rounds.
//
// `net.pass(n)` lets n rounds pass, and `roundsUntil(condition, limit)` throws after `limit`
// rounds. `net.agrees` means that all running nodes have the same beliefs, and believe each other
// alive. A host's `belief(id)` is its latest gossip about a member. Its `reportedStatuses` are what
// it has told its requests to assume, and start empty. `net.statusesOf(id)` lists the distinct
// statuses that running nodes have for a member.

import { describe, expect, test } from 'vitest';
import { computeSuspicionRounds, type GossipUpdate } from '../../../src/core/cluster/membership.js';
import { GossipNet, type Cost, type Host } from './gossip-net.js';

/**
 * The rounds that detecting a death may take beyond the suspicion itself: until some node probes
 * the dead member, and until the update has spread.
 */
const DETECTION_SLACK_ROUNDS = 6;

/**
 * A bound on the rounds until all agree after a network is healed. By then every pair has pinged,
 * with near certainty.
 */
const CONVERGENCE_ROUNDS = 20;

function listReportedStatuses(hosts: readonly Host[]): string[] {
  return hosts.flatMap(({ id, reportedStatuses }) =>
    [...reportedStatuses].map(([whom, status]) => `${id}: ${whom} ${status}`),
  );
}

/** The cost of a quiet cluster for each node and round. */
async function quietCostOf(nodes: number): Promise<Cost> {
  const net = new GossipNet({ nodes });
  await net.run(async () => {
    net.startAll();
    // Wait until all nodes have passed on their initial updates.
    await net.pass(30);
    net.cost.messages = 0;
    net.cost.bytes = 0;
    await net.pass(10);
  });
  return { messages: net.cost.messages / nodes / 10, bytes: net.cost.bytes / nodes / 10 };
}

/** Starts all nodes, waits until they have found each other, and runs the scenario. */
async function runCluster(
  net: GossipNet,
  scenario: (host: (id: string) => Host) => Promise<void>,
): Promise<void> {
  await net.run(async () => {
    net.startAll();
    await net.pass(5.3);
    expect(net.agrees).toBe(true);
    await scenario((id) => net.host(id));
  });
}

describe('membership', () => {
  test.for([3, 10])(
    'of %i nodes is known soon after the start, and nobody is suspected',
    (nodes) => {
      const net = new GossipNet({ nodes });
      return net.run(async () => {
        net.startAll();
        await net.pass(0.5);
        expect(net.agrees).toBe(true);
        await net.pass(5);
        expect(net.agrees).toBe(true);
        expect(listReportedStatuses(net.hosts)).toEqual([]);
      });
    },
  );

  test.for([3, 10, 100])(
    'of %i nodes reflects the death of one within the bound, and its return at once',
    (nodes) => {
      const net = new GossipNet({ nodes });
      return runCluster(net, async (host) => {
        host('n2').kill();
        const least = computeSuspicionRounds(nodes);
        const rounds = await net.roundsUntil(
          () => net.statusesOf('n2').join() === 'dead',
          least + DETECTION_SLACK_ROUNDS,
        );
        expect(rounds).toBeGreaterThanOrEqual(least);
        expect(net.agrees).toBe(true);
        host('n2').start();
        await net.roundsUntil(() => net.agrees, 3);
        expect(host('n1').reportedStatuses.get('n2')).toBe('alive');
      });
    },
  );

  test('of a node that was cut off recovers soon after it is connected again', () => {
    const net = new GossipNet({ nodes: 30 });
    return runCluster(net, async () => {
      const half = net.hosts.filter((_, index) => index % 2 === 0).map(({ id }) => id);
      net.isolate(half);
      await net.pass(40);
      for (const { id } of net.hosts) {
        const across = net.hosts.filter((other) => half.includes(other.id) !== half.includes(id));
        expect(new Set(across.map((other) => other.belief(id).status))).toEqual(new Set(['dead']));
      }
      net.heal();
      await net.roundsUntil(() => net.agrees, CONVERGENCE_ROUNDS);
    });
  });

  test('recovers when the whole cluster restarts at once', () => {
    const net = new GossipNet({ nodes: 10 });
    return runCluster(net, async () => {
      for (const host of net.hosts) host.kill();
      await net.pass(3);
      net.startAll();
      await net.roundsUntil(() => net.agrees, 1);
      await net.pass(10);
      expect(listReportedStatuses(net.hosts)).toEqual([]);
    });
  });
});

describe('nobody is declared dead', () => {
  test.for([
    { nodes: 3, rounds: 1_800 },
    { nodes: 10, rounds: 300 },
    { nodes: 100, rounds: 20 },
  ])('if every twentieth message is lost ($nodes nodes, $rounds rounds)', ({ nodes, rounds }) => {
    const net = new GossipNet({ nodes, lossChance: 0.05, seed: 7 });
    return net.run(async () => {
      net.startAll();
      await net.pass(rounds);
      expect(net.deaths).toEqual([]);
      net.heal();
      await net.roundsUntil(() => net.agrees, CONVERGENCE_ROUNDS);
    });
  });

  test('or even suspected if one direction between two nodes is cut', () => {
    const net = new GossipNet({ nodes: 5 });
    return runCluster(net, async () => {
      net.cut('n1', 'n2');
      await net.pass(60);
      expect(net.agrees).toBe(true);
      expect(listReportedStatuses(net.hosts)).toEqual([]);
    });
  });

  test('by a node that continues after a long pause', () => {
    const net = new GossipNet({ nodes: 10 });
    return runCluster(net, async (host) => {
      host('n3').pause();
      await net.pass(40.4);
      expect(net.statusesOf('n3')).toEqual(['dead']);
      const before = net.deaths.length;
      host('n3').resume();
      await net.roundsUntil(() => net.agrees, 3);
      await net.pass(20);
      expect(net.agrees).toBe(true);
      expect(net.deaths.slice(before)).toEqual([]);
      expect(listReportedStatuses([host('n3')])).toEqual([]);
    });
  });

  test('if a node is paused for less than a suspicion lasts, because it refutes the suspicion', () => {
    const net = new GossipNet({ nodes: 10 });
    return runCluster(net, async (host) => {
      const generation = host('n1').belief('n3').generation;
      host('n3').pause();
      await net.roundsUntil(() => net.statusesOf('n3').join() === 'suspect', 4);
      host('n3').resume();
      await net.roundsUntil(() => net.agrees, 3);
      expect(net.deaths).toEqual([]);
      expect(host('n1').belief('n3').generation).toBeGreaterThan(generation);
    });
  });

  test('when wall clocks jump', () => {
    const net = new GossipNet({ nodes: 5 });
    return runCluster(net, async (host) => {
      for (const skewMs of [3_600_000, -3_600_000, 0]) {
        host('n2').clock.setSkew(skewMs);
        await net.pass(8);
      }
      expect(net.agrees).toBe(true);
      expect(listReportedStatuses(net.hosts)).toEqual([]);
    });
  });
});

describe('a node that comes back', () => {
  test('before it was missed is known as restarted, even if its clock went back', () => {
    const net = new GossipNet({ nodes: 5 });
    return runCluster(net, async (host) => {
      const before = host('n1').belief('n4').generation;
      host('n4').kill();
      host('n4').clock.setSkew(-600_000);
      host('n4').start();
      await net.roundsUntil(() => host('n1').belief('n4').generation > before, 2);
      await net.pass(10);
      expect(net.agrees).toBe(true);
      expect(net.deaths).toEqual([]);
    });
  });

  test('at another address is found there, also by nodes whose addresses it does not know', () => {
    const net = new GossipNet({ nodes: 10 });
    return runCluster(net, async (host) => {
      const n4 = host('n4');
      n4.kill();
      n4.address = 'n4.2:7101';
      // It knows the address of n1, and learns the others.
      n4.members = n4.members.map((member) =>
        member.id === 'n1' ? member : { ...member, address: 'nowhere:1' },
      );
      n4.start();
      await net.roundsUntil(() => net.agrees, 5);
      const addresses = (n4.gossip?.updates ?? []).map(({ address }) => address).sort();
      expect(addresses).toEqual(net.hosts.map(({ address }) => address).sort());
    });
  });

  test('with a member list full of wrong addresses finds the others through a seed', () => {
    const net = new GossipNet({ nodes: 3, seedsOf: () => ['nowhere:2', 'n2.1:7101'] });
    return runCluster(net, async (host) => {
      const n3 = host('n3');
      n3.kill();
      n3.address = 'n3.2:7101';
      n3.members = n3.members.map((member) => ({ ...member, address: `nowhere/${member.id}` }));
      await net.pass(12);
      n3.start();
      await net.roundsUntil(() => net.agrees, 8);
    });
  });

  test('is found through a seed by nodes that reach each other, but do not know its address', () => {
    const seeds = ['nowhere:1', 'nowhere:2', 'nowhere:3', 'nowhere:4', 'n3.2:7101'];
    const net = new GossipNet({ nodes: 3, seedsOf: (id) => (id === 'n3' ? [] : seeds) });
    return runCluster(net, async (host) => {
      const n3 = host('n3');
      n3.kill();
      n3.address = 'n3.2:7101';
      n3.members = n3.members.map((member) => ({ ...member, address: `nowhere/${member.id}` }));
      await net.pass(12);
      n3.start();
      await net.roundsUntil(() => net.agrees, 20);
    });
  });
});

describe('the cost of gossip', () => {
  test('is the same for each node in clusters of ten and of a hundred', async () => {
    const ten = await quietCostOf(10);
    const hundred = await quietCostOf(100);
    // Eight pings and eight pongs.
    expect([ten.messages, hundred.messages]).toEqual([16, 16]);
    expect(ten.bytes).toBeLessThan(1_500);
    expect(hundred.bytes / ten.bytes).toBeLessThan(1.1);
  });
});

test('a member that does not answer is still pinged in every round', () => {
  const net = new GossipNet({ nodes: 3 });
  return runCluster(net, async (host) => {
    host('n2').pause();
    await net.pass(10);
    net.cost.messages = 0;
    await net.pass(10);
    // The two other nodes ping each other and are answered. Each also pings the paused node.
    expect(net.cost.messages).toBe(10 * (2 * 2 + 2));
  });
});

describe('what requests assume about a member', () => {
  test('follows direct observation: a member that answers a request is alive again at once', () => {
    const net = new GossipNet({ nodes: 3 });
    return runCluster(net, async (host) => {
      net.isolate(['n2']);
      await net.roundsUntil(() => host('n1').reportedStatuses.get('n2') === 'suspect', 3);
      net.heal();
      host('n1').gossip?.recordResponse('n2');
      expect(host('n1').reportedStatuses.get('n2')).toBe('alive');
      expect(host('n1').belief('n2').status).toBe('suspect');
      // The next ping tells the node of the suspicion, and it refutes it.
      await net.pass(1);
      expect(host('n1').belief('n2').status).toBe('alive');
    });
  });

  test('is only "suspect" if an update declares it dead while its connection still works', () => {
    const net = new GossipNet({ nodes: 3 });
    return runCluster(net, async (host) => {
      const told: GossipUpdate = { ...host('n1').belief('n2'), status: 'dead' };
      host('n1').gossip?.handlePing({ from: 'n3', gossipUpdates: [told] });
      expect(host('n1').belief('n2').status).toBe('dead');
      expect(host('n1').reportedStatuses.get('n2')).toBe('suspect');
      await net.pass(0.1);
      expect(host('n1').belief('n2').status).toBe('alive');
      expect(host('n1').reportedStatuses.get('n2')).toBe('alive');
    });
  });
});

test('updates about unknown nodes are not passed on', () => {
  const net = new GossipNet({ nodes: 3 });
  return runCluster(net, async (host) => {
    const stranger: GossipUpdate = {
      nodeId: 'n9',
      address: 'n9:1',
      generation: 5,
      status: 'alive',
    };
    const { gossip } = host('n1');
    const answer = gossip?.handlePing({ from: 'n2', gossipUpdates: [stranger] });
    expect(answer?.map(({ nodeId }) => nodeId)).not.toContain('n9');
    expect(gossip?.handlePing({ from: 'n9', gossipUpdates: [stranger] })).toEqual([]);
    expect(gossip?.memberStatuses().map(({ nodeId }) => nodeId)).toEqual(['n1', 'n2', 'n3']);
  });
});

test("a member's status is reported with its age", () => {
  const net = new GossipNet({ nodes: 3 });
  return runCluster(net, async (host) => {
    const of = (id: string) =>
      host('n1')
        .gossip?.memberStatuses()
        .find(({ nodeId }) => nodeId === id);
    expect(of('n1')).toMatchObject({ status: 'alive' });
    expect(of('n2')).toMatchObject({ status: 'alive' });
    host('n2').pause();
    await net.pass(10);
    expect(of('n2')?.status).toBe('dead');
    // The age counts from the declaration of death, not from the pause 10 s ago.
    expect(of('n2')?.forMs).toBeLessThan(8_000);
  });
});

test('a node that has stopped sends nothing more', () => {
  const net = new GossipNet({ nodes: 3 });
  return runCluster(net, async () => {
    for (const { gossip } of net.hosts) await gossip?.stop();
    await net.pass(2);
    net.cost.messages = 0;
    await net.pass(20);
    expect(net.cost.messages).toBe(0);
  });
});
