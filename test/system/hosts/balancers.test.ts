// Runs the real HAProxy and nginx in front of three nodes, with the settings from the manual.
//
// A `Network` is a set of hosts in Linux namespaces, whose router injects the faults. A `Client` is
// a program that makes requests all the time. `client.failures()` waits for 20 more requests, and
// returns all failures so far. `troublesIn` returns the findings of a run of `kvctl doctor`.
// `settingsOnPage(word)` returns the manual's block of settings that contains the word.

import { describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { settingsOnPage, startHaproxy, startNginx } from './balancers.js';
import { Client, type ClientOptions } from './client.js';
import { addNodes, issueIdentities, type HostedNode } from './cluster.js';
import { troublesIn } from './doctor.js';
import type { Host } from './host.js';
import { Network } from './network.js';
import type { Program } from './program.js';

const ENDPOINT = 'balancer:7101';
const NGINX_GRPC_SETTINGS = settingsOnPage('grpc_pass');

/** Starts three nodes, a balancer, and a client's host that reaches nothing but the balancer. */
async function startBehindBalancer(
  network: Network,
  start: (host: Host) => Promise<Program>,
  tls = false,
) {
  const nodes = await addNodes(network);
  const identity = tls ? await issueIdentities(nodes, network.folder) : '';
  for (const node of nodes) node.start();
  const [balancer, clientHost] = [await network.add('balancer'), await network.add('desk')];
  await network.cut(
    clientHost,
    nodes.map(({ host }) => host),
  );
  for (const node of nodes) await node.ready();
  const program = await start(balancer);
  const connect = (options?: ClientOptions) =>
    Client.start(clientHost, ENDPOINT, { identity, ...options });
  return { nodes, clientHost, program, connect };
}

describe('with the settings of networks.md', () => {
  // Each row has a name, a function that starts the balancer, and whether the nodes use TLS.
  test.each([
    ['haproxy', (network: Network, host: Host) => startHaproxy(network, host), true],
    [
      'nginx for TCP',
      (network: Network, host: Host) => startNginx(network, host, settingsOnPage('proxy_pass')),
      true,
    ],
    [
      'nginx for gRPC',
      (network: Network, host: Host) => startNginx(network, host, NGINX_GRPC_SETTINGS),
      false,
    ],
  ])(
    'no request through %s fails when its node is cut off, freezes or dies',
    async (_, start, tls) => {
      await using network = await Network.create();
      const { nodes, connect } = await startBehindBalancer(
        network,
        (host) => start(network, host),
        tls,
      );
      // Some megabytes pass in each phase.
      const client = await connect({ valueBytes: 200_000 });
      const linkedNode = async (): Promise<HostedNode> => {
        const linked = await client.linked();
        return nodes.find(({ id }) => linked.includes(id)) as HostedNode;
      };
      expect(await client.failures()).toEqual([]);

      const cutOff = await linkedNode();
      const heal = await network.cut(
        cutOff.host,
        nodes.map(({ host }) => host),
      );
      expect(await client.failures()).toEqual([]);
      await heal();
      await eventually(
        'the node is connected to both peers',
        async () => (await cutOff.metric('quorate_peer_connected')) === 2,
      );

      const frozen = await linkedNode();
      frozen.program?.signal('SIGSTOP');
      expect(await client.failures()).toEqual([]);
      await frozen.stop();
      expect(await client.failures()).toEqual([]);
    },
  );
});

test('kvctl and the console show all nodes although they can reach only one', async () => {
  await using network = await Network.create();
  const tunnel = 'listen tunnel\n bind :7101\n server n1 n1:7101\n';
  const { clientHost } = await startBehindBalancer(network, (host) =>
    startHaproxy(network, host, tunnel),
  );
  const run = (words: string) =>
    clientHost.startKvctl(...words.split(' '), '--endpoints', ENDPOINT, '-o', 'json');
  const json = async (words: string): Promise<unknown> => JSON.parse(await run(words).result());
  const serving = ['n1', 'n2', 'n3'].map((id) => ({ id, state: 'serving' }));
  await json('put k v --consistency ALL');
  expect(await json('cluster status')).toMatchObject(serving);
  expect(await json('top')).toMatchObject(serving);
  expect(await json('node status n2')).toMatchObject({ nodeId: 'n2' });
  expect(await json('events')).toContainEqual(expect.objectContaining({ node: 'n3' }));
  expect(await json('explain k')).toMatchObject({
    nodes: serving.map(() => ({ reachable: true })),
  });
  expect(await troublesIn(run('doctor'))).toEqual([]);

  const { stdout } = await clientHost
    .startKvctl('ui', '--port', '8000', '--endpoints', ENDPOINT)
    .says('token=');
  const token = /token=(\S+)/.exec(stdout)?.[1];
  const state = await clientHost.sh(
    `curl -s -H 'authorization: Bearer ${token}' -d '{}' 127.0.0.1:8000/api/cluster`,
  );
  expect(JSON.parse(state)).toMatchObject({ nodes: serving });
  // A proxy with a name of its own sends that name as the Host.
  expect(await clientHost.sh(`curl -s -H 'host: console.example' 127.0.0.1:8000/`)).toContain(
    'console.example',
  );
});

test('if nginx rejects a request or has no node, the error names nginx and the cause', async () => {
  await using network = await Network.create();
  // Without this setting, nginx applies its default limit of 1 MiB to a request.
  const limited = NGINX_GRPC_SETTINGS.replace(/client_max_body_size .*/, '');
  const { nodes, clientHost } = await startBehindBalancer(network, (host) =>
    startNginx(network, host, limited),
  );
  const large = `head -c 1048576 /dev/zero | tr '\\0' x`;
  const put = clientHost.startKvctl('put', 'k', '--endpoints', ENDPOINT);
  await expect(put.result(await clientHost.sh(large))).rejects.toThrow(
    /nginx.*client_max_body_size/s,
  );

  for (const node of nodes) await node.stop();
  const get = clientHost.startKvctl('get', 'k', '--endpoints', ENDPOINT);
  await expect(get.result()).rejects.toThrow(/nginx.* 502/);
});
