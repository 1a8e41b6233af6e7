// kvctl when it cannot reach the members at their own addresses. A *tunnel* is one TCP proxy to the
// cluster, like `kubectl port-forward`. A *trouble* is the code of a finding of `kvctl doctor`.
//
// `tunnel.kvctl` runs kvctl through the tunnel. The option `instead` is where the members' own
// addresses lead from there, and `targets` makes the tunnel a load balancer.

import { once } from 'node:events';
import { createServer, type AddressInfo } from 'node:net';
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { ClusterOverview } from '../../../cli/ui/api.js';
import { connect } from '../../../src/index.js';
import { ObservedBackend } from '../../../src/observe/observed-backend.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, type KvctlResult } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { TcpProxy } from '../../support/tcp-proxy.js';
import { runConsole } from '../../system/browser/browser.js';
import { openTunnel } from './tunnel.js';

const IDS = ['n1', 'n2', 'n3'];
/** In-memory test clusters enable `--unsafe-faults` by default, which doctor would report. */
const NO_UNSAFE_FLAGS = { 'unsafe-faults': false };
const POLL = { timeout: 60_000 };
/** Troubles to ignore: they depend on the machine's load, or on the heap that the nodes share. */
const IGNORED_TROUBLES = /^(?:loop-blocked|disk-slow|disk-full|inodes-low|memory-low|memory-over)$/;

type Run = (words: string) => Promise<KvctlResult>;

async function json<T>(run: Run, words: string): Promise<T> {
  const { code, stdout, stderr } = await run(`${words} -o json`);
  expect(code, `${words}: ${stderr}`).toBe(0);
  return JSON.parse(stdout) as T;
}

async function troubles(run: Run, flags = ''): Promise<string[]> {
  const { stdout } = await run(`doctor -o json${flags}`);
  const { findings } = JSON.parse(stdout) as { findings: { trouble: string; node: string }[] };
  return findings
    .filter(({ trouble }) => !IGNORED_TROUBLES.test(trouble))
    .map(({ trouble, node }) => `${trouble} ${node}`);
}

async function consoleState(command: readonly string[]): Promise<ClusterOverview> {
  await using served = await runConsole(...command, 'ui');
  const { origin, hash } = new URL(served.address);
  const headers = { authorization: `Bearer ${hash.split('token=')[1]}` };
  const answer = await fetch(`${origin}/api/cluster`, { method: 'POST', headers, body: '{}' });
  return (await answer.json()) as ClusterOverview;
}

describe('a healthy cluster', () => {
  let cluster: InProcessCluster;
  beforeAll(
    async () =>
      void (cluster = await InProcessCluster.start(3, { inMemory: true, flags: NO_UNSAFE_FLAGS })),
  );
  afterAll(() => cluster[Symbol.asyncDispose]());

  test('is fully visible to every command through one tunnel', async () => {
    using tunnel = await openTunnel(cluster.endpoints);
    const run = tunnel.kvctl;
    await json(run, 'put k v --consistency ALL');
    const serving = IDS.map((id) => ({ id, state: 'serving' }));
    expect(await json(run, 'cluster status')).toMatchObject(serving);
    expect(await json(run, 'top')).toMatchObject(serving);
    expect(await json(run, 'node status n2')).toMatchObject({ nodeId: 'n2' });
    expect(await troubles(run, ' --probe')).toEqual([]);
    const events = await json<{ node: string }[]>(run, 'events');
    expect(new Set(events.map(({ node }) => node))).toEqual(new Set(IDS));
    const reachable = IDS.map(() => ({ reachable: true }));
    expect(await json(run, 'explain k')).toMatchObject({ nodes: reachable });
    // One row for each node and each of its two peers.
    expect(await json(run, 'repair')).toHaveLength(6);
    expect(await json(run, 'verify --deep')).toMatchObject({ equal: true });
    expect(await json(run, 'cluster changes')).toMatchObject({ step: 'none' });
    const { nodes, findings } = await consoleState(tunnel.command);
    expect(nodes).toMatchObject(serving);
    expect(findings.filter(({ fails }) => fails)).toEqual([]);
  });

  test('has no findings even if its addresses are silent from here, or lead to another cluster', async () => {
    const silent = createServer((socket) => socket.on('error', () => {}).resume());
    await once(silent.listen(0, '127.0.0.1'), 'listening');
    await using other = await InProcessCluster.start(3, {
      inMemory: true,
      flags: { cluster: 'other' },
    });
    const silentAt = `127.0.0.1:${(silent.address() as AddressInfo).port}`;
    for (const instead of [silentAt, other.endpoints[0] as string]) {
      using tunnel = await openTunnel(cluster.endpoints, { instead });
      expect(await troubles(tunnel.kvctl)).toEqual([]);
    }
    silent.close();
  });

  test('behind a balancer, a command for one node reaches that node', async () => {
    using tunnel = await openTunnel(cluster.endpoints, { targets: cluster.endpoints });
    for (const id of IDS) {
      const peers = IDS.filter((other) => other !== id);
      const rows = await json<{ peer: string }[]>(tunnel.kvctl, `repair --node ${id}`);
      expect(rows.map(({ peer }) => peer).sort()).toEqual(peers);
    }
  });

  test('behind a balancer, a node is shown at its own address', async () => {
    using tunnel = await openTunnel(cluster.endpoints);
    for (const [at, words] of ['node status', 'node status n2'].entries()) {
      expect((await tunnel.kvctl(words)).stdout).toContain(
        `${IDS[at]} at ${cluster.endpoints[at]}, through ${tunnel.endpoint}\n`,
      );
    }
  });

  test('is fully visible from so far away that a status takes seconds', async () => {
    using tunnel = await openTunnel(cluster.endpoints);
    tunnel.requestDelayMs = tunnel.responseDelayMs = 800;
    expect(await json(tunnel.kvctl, 'cluster status')).toHaveLength(3);
  });
});

test('through a tunnel, doctor names the node that the cluster has lost', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true, flags: NO_UNSAFE_FLAGS });
  using tunnel = await openTunnel(cluster.endpoints);
  cluster.node('n3').inject({ dropTo: ['n1', 'n2'], dropFrom: ['n1', 'n2'] });
  await expect.poll(() => troubles(tunnel.kvctl), POLL).toEqual(['link-cut n3']);
  await cluster.node('n3').stop();
  await expect.poll(() => troubles(tunnel.kvctl), POLL).toEqual(['node-down n3']);
});

test('through a tunnel, kvctl does not blame --endpoints for a node that is down, and shows its state once it restarts', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true, flags: NO_UNSAFE_FLAGS });
  const [n2, n3] = [cluster.node('n2'), cluster.node('n3')];
  using tunnel = await openTunnel(cluster.endpoints);
  await Promise.all([n2.stop(), n3.stop()]);
  const { stderr } = await tunnel.kvctl('node status n3');
  expect(stderr).toContain('as n1 sees it');
  expect(stderr).not.toContain('endpoints');
  n3.disk.wipe();
  await n3.start(NO_UNSAFE_FLAGS);
  const stateOfN3 = async () => /^n3 .*/m.exec((await tunnel.kvctl('cluster status')).stdout)?.[0];
  await expect.poll(stateOfN3, POLL).toMatch(/ (waiting|refilling) /);
});

test('the reads with which the SDK probes a silent node are not listed by kvctl slow', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true, flags: NO_UNSAFE_FLAGS });
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 60_000 });
  using execute = vi.spyOn(ObservedBackend.prototype, 'execute');
  // Makes n1 silent for the SDK, which then probes with a get. The test itself makes only puts.
  for (const node of cluster.nodes) node.inject({ delayMs: 100 });
  cluster.node('n1').inject({ dropTo: ['n2', 'n3'] });
  const hasProbed = () => execute.mock.calls.some(([{ kind }]) => kind === 'get');
  for (let i = 0; !hasProbed(); i++) await kv.put(`key ${i}`, '');
  await kv.put('last', '');
  const rows = await json<{ operation: string }[]>(
    (words) => kvctl(words, { endpoints: cluster.endpoints }),
    'slow --limit 9999',
  );
  expect(new Set(rows.map(({ operation }) => operation))).toEqual(new Set(['put']));
});

test('doctor finds nothing in three regions, even if one direction takes all the time', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true, flags: NO_UNSAFE_FLAGS });
  // Moves each node behind a proxy on its member address. The proxy adds 300 ms to the round trip,
  // all of it in one direction, which must not be mistaken for clock skew.
  const ports = await freePorts(3);
  await Promise.all(cluster.nodes.map((node) => node.stop()));
  for (const [at, node] of cluster.nodes.entries()) {
    const port = ports[at] as number;
    await node.start({ ...NO_UNSAFE_FLAGS, listen: `127.0.0.1:${port}` });
    const memberPort = Number(cluster.endpoints[at]?.split(':')[1]);
    const proxy = await TcpProxy.start([`127.0.0.1:${port}`], memberPort);
    proxy[at === 0 ? 'requestDelayMs' : 'responseDelayMs'] = 300;
    onTestFinished(() => proxy[Symbol.dispose]());
  }
  for (const node of cluster.nodes) {
    const isFar = async () =>
      (await node.status()).peers.map(
        (peer) => peer.state === 'connected' && peer.roundTripMs > 250,
      );
    await expect.poll(isFar, POLL).toEqual([true, true]);
  }
  expect(
    await troubles((words) => kvctl(words, { endpoints: cluster.endpoints }), ' --probe'),
  ).toEqual([]);
});
