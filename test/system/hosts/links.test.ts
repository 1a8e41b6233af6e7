// How clients and nodes open, keep and close their connections on a real network with faults.
//
// A `Network` is a set of hosts in Linux namespaces, whose router injects the faults. A `Client` is
// a program that makes requests all the time. `client.failures()` waits for 20 more requests, and
// returns all failures so far. The DNS name `nodes` stands for all three nodes, and `network.move`
// gives a host a new address.

import { setTimeout as sleep } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { builtUrl } from '../../support/paths.js';
import { Client } from './client.js';
import { startNodes } from './cluster.js';
import type { Host } from './host.js';
import { Network } from './network.js';

const SDK = builtUrl('src/index.js');
/** Far more than a busy machine needs, and less than any timeout that could end a program. */
const AT_ONCE_MS = 3_000;

/** Runs lines of a program with the SDK, and waits for its exit, which must follow at once. */
async function expectPromptExit(host: Host, lines: string): Promise<string> {
  const text = `import { connect } from '${SDK}'; ${lines}; console.log('the end');`;
  const program = await host
    .start([process.execPath, '--input-type=module', '-e', text])
    .says('the end');
  await eventually('the program exits', () => !program.isRunning, AT_ONCE_MS);
  return program.result();
}

test('a node that is down is dialed with backoff, and the dialing stops once it is back', async () => {
  await using network = await Network.create();
  const [n1, n2, n3] = await startNodes(network);
  const clientHost = await network.add('desk');
  const client = await Client.start(clientHost, n1.endpoint);
  await client.isLinkedTo('n1', 'n2', 'n3');
  const callers = [n1.host, n2.host, clientHost];
  const dialsWithin = async (ms: number): Promise<number[]> => {
    const before = callers.map(({ connections }) => connections.dialled);
    await sleep(ms);
    return callers.map(({ connections }, at) => connections.dialled - (before[at] as number));
  };
  await n3.stop();
  // Let the backoff grow first.
  await dialsWithin(5_000);
  expect(Math.max(...(await dialsWithin(10_000)))).toBeLessThan(25);
  // n1 and n2 have two connections with each other, one from the client, and at most one dial to
  // n3.
  await eventually('no socket is left over', () => callers.every(({ sockets }) => sockets <= 4));
  n3.start();
  await n3.ready();
  await client.isLinkedTo('n1', 'n2', 'n3');
  // Two connections with each peer, one in each direction, and one from the client.
  await eventually('all have their links', () => n3.host.sockets === 5);
  expect(Math.max(...(await dialsWithin(5_000)))).toBeLessThanOrEqual(1);
  expect(await client.failures()).toEqual([]);
});

test('a program exits at once although it is still dialing a node that drops its packets', async () => {
  await using network = await Network.create();
  const [n1, , n3] = await startNodes(network);
  const clientHost = await network.add('desk');
  await network.cut(clientHost, [n3.host]);
  const usesCluster = `const kv = await connect('${n1.endpoint}'); await kv.put('a', 'b'); await kv.close()`;
  const failsToConnect = `await connect({ endpoints: 'n3:7101', timeoutMs: 500 }).catch((e) => console.log(e.code))`;
  await expectPromptExit(clientHost, usesCluster);
  expect(await expectPromptExit(clientHost, failsToConnect)).toContain('UNAVAILABLE');
});

test('a client that knows one DNS name for all nodes keeps a link to each while they restart at new addresses', async () => {
  await using network = await Network.create();
  const nodes = await startNodes(network);
  const client = await Client.start(await network.add('desk'), 'nodes:7101');
  for (const node of nodes) {
    await node.stop('SIGTERM');
    await network.move(node.host);
    node.start();
    await node.ready();
    await client.isLinkedTo('n1', 'n2', 'n3');
  }
  expect(await client.failures()).toEqual([]);
});

test('no request fails when a NAT forgets the connections of a client, running or frozen, or of a node', async () => {
  await using network = await Network.create();
  const [n1] = await startNodes(network);
  const clientHost = await network.add('desk');
  const client = await Client.start(clientHost, n1.endpoint, { timeoutMs: AT_ONCE_MS });
  await client.isLinkedTo('n1', 'n2', 'n3');
  await network.forgetConnections(clientHost);
  expect(await client.failures()).toEqual([]);
  client.program.signal('SIGSTOP');
  await network.forgetConnections(clientHost);
  client.program.signal('SIGCONT');
  expect(await client.failures()).toEqual([]);
  await network.forgetConnections(n1.host);
  expect(await client.failures()).toEqual([]);
});

test('a node whose first name server is dead finds its peers', async () => {
  await using network = await Network.create();
  const [, , n3] = await startNodes(network);
  await n3.stop('SIGTERM');
  network.setResolver(
    n3.host,
    `nameserver ${network.deadNameServer}`,
    `nameserver ${network.nameServer}`,
  );
  const program = n3.start();
  await n3.ready();
  // The slow name lookups must not make the node log a failed handshake.
  expect(program.output).not.toMatch(/greeting|complete the handshake/);
});
