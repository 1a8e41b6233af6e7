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
const GRPC = settingsOnPage('grpc_pass');

/** Three nodes, and a desk that reaches nothing but the balancer. */
async function behind(network: Network, start: (host: Host) => Promise<Program>, tls = false) {
  const nodes = await addNodes(network);
  const identity = tls ? await issueIdentities(nodes, network.folder) : '';
  for (const node of nodes) node.start();
  const [balancer, desk] = [await network.add('balancer'), await network.add('desk')];
  await network.cut(
    desk,
    nodes.map(({ host }) => host),
  );
  for (const node of nodes) await node.ready();
  const program = await start(balancer);
  const connect = (options?: ClientOptions) =>
    Client.start(desk, ENDPOINT, { identity, ...options });
  return { nodes, desk, program, connect };
}

describe('with the settings of the page on networks', () => {
  test.each([
    ['haproxy', (network: Network, host: Host) => startHaproxy(network, host), true],
    [
      'nginx for TCP',
      (network: Network, host: Host) => startNginx(network, host, settingsOnPage('proxy_pass')),
      true,
    ],
    ['nginx for gRPC', (network: Network, host: Host) => startNginx(network, host, GRPC), false],
  ])(
    'no request through %s fails when its node is cut off, freezes or dies',
    async (_, start, tls) => {
      await using network = await Network.create();
      const { nodes, connect } = await behind(network, (host) => start(network, host), tls);
      // Some megabytes pass in each phase.
      const client = await connect({ valueBytes: 200_000 });
      const itsNode = async (): Promise<HostedNode> => {
        const linked = await client.linked();
        return nodes.find(({ id }) => linked.includes(id)) as HostedNode;
      };
      expect(await client.failures()).toEqual([]);

      const cutOff = await itsNode();
      const mend = await network.cut(
        cutOff.host,
        nodes.map(({ host }) => host),
      );
      expect(await client.failures()).toEqual([]);
      await mend();
      await eventually(
        'it has both peers',
        async () => (await cutOff.metric('quorate_peer_connected')) === 2,
      );

      const frozen = await itsNode();
      frozen.program?.signal('SIGSTOP');
      expect(await client.failures()).toEqual([]);
      await frozen.stop();
      expect(await client.failures()).toEqual([]);
    },
  );
});

test('one reachable node is enough for the tools', async () => {
  await using network = await Network.create();
  const tunnel = 'listen tunnel\n bind :7101\n server n1 n1:7101\n';
  const { desk } = await behind(network, (host) => startHaproxy(network, host, tunnel));
  const run = (words: string) =>
    desk.startKvctl(...words.split(' '), '--endpoints', ENDPOINT, '-o', 'json');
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

  const { stdout } = await desk
    .startKvctl('ui', '--port', '8000', '--endpoints', ENDPOINT)
    .says('token=');
  const token = /token=(\S+)/.exec(stdout)?.[1];
  const state = await desk.sh(
    `curl -s -H 'authorization: Bearer ${token}' -d '{}' 127.0.0.1:8000/api/cluster`,
  );
  expect(JSON.parse(state)).toMatchObject({ nodes: serving });
  // As a proxy sends it that has a name of its own.
  expect(await desk.sh(`curl -s -H 'host: console.example' 127.0.0.1:8000/`)).toContain(
    'console.example',
  );
});

test('messages name nginx and what it did', async () => {
  await using network = await Network.create();
  const limited = GRPC.replace(/client_max_body_size .*/, '');
  const { nodes, desk } = await behind(network, (host) => startNginx(network, host, limited));
  const large = `head -c 1048576 /dev/zero | tr '\\0' x`;
  const put = desk.startKvctl('put', 'k', '--endpoints', ENDPOINT);
  await expect(put.result(await desk.sh(large))).rejects.toThrow(/nginx.*client_max_body_size/s);

  for (const node of nodes) await node.stop();
  const get = desk.startKvctl('get', 'k', '--endpoints', ENDPOINT);
  await expect(get.result()).rejects.toThrow(/nginx.* 502/);
});
