import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { connect } from 'quorate';
import {
  startNode,
  type EmbeddedNode,
  type EmbeddedNodeOptions,
  type EmbeddedNodeStatus,
} from 'quorate/node';
import {
  startTestStore,
  type TestConnectOptions,
  type TestStore,
  type TestStoreOptions,
} from 'quorate/testing';
import { HOUR_MS, lifetime, signal, type Kv } from './shared.js';

const log = { debug() {}, info() {}, warn() {}, error() {} };
const patient = { timeoutMs: 20_000 };

async function freeAddresses(count: number): Promise<string[]> {
  const probes = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
  await Promise.all(probes.map((probe) => once(probe, 'listening')));
  const addresses = probes.map((probe) => `127.0.0.1:${(probe.address() as AddressInfo).port}`);
  await Promise.all(probes.map((probe) => once(probe.close(), 'close')));
  return addresses;
}

async function useGroup(kv: Kv): Promise<void> {
  await kv.put('{ada}/cart', 'tea', patient);
  await kv.put('{adam}/cart', 'coffee', patient);
  assert.equal(await kv.count('{ada}/', patient), 1);
}

export async function testStore(): Promise<void> {
  await using store: TestStore = await startTestStore({ nodes: 3, log } satisfies TestStoreOptions);
  await store.kv.put('k', 'v', lifetime);
  await store.advance(2 * HOUR_MS);
  assert.ok(store.now() > Date.now() + HOUR_MS && store.endpoints.split(',').length === 3);
  await store.kill('n3');
  await store.restart('n3');
  store.partition('n1', ['n2', 'n3']);
  await store.heal();
  const kv = await store.connect({ nodes: ['n1'], timeoutMs: 20_000 } satisfies TestConnectOptions);
  assert.equal(await kv.get('k'), undefined);
  await store.close();
}

export async function strictTestStore(): Promise<void> {
  await using store = await startTestStore({ strict: true });
  const misspelt = { timeoutMs: 20_000, ttl: 1 };
  await assert.rejects(store.kv.put('k', 'v', misspelt), { code: 'INVALID_ARGUMENT' });
}

export async function testStoreWithKeyGroups(): Promise<void> {
  await using store = await startTestStore({ keyGroups: true });
  await useGroup(store.kv);
}

export async function embeddedNode(): Promise<void> {
  const [listen = ''] = await freeAddresses(1);
  const options: EmbeddedNodeOptions = {
    node: 'n1',
    members: [`n1=${listen}`],
    data: mkdtempSync(join(tmpdir(), 'quorate-test-')),
    cluster: 'released',
    listen,
    seeds: undefined,
    identity: undefined,
    insecure: true,
    replication: 1,
    maxDriftMs: 500,
    maxValueBytes: 65_536,
    antiEntropyMs: 60_000,
    memory: '256MB',
    graceMs: 1_000,
    log,
  };
  try {
    await using node: EmbeddedNode = await startNode(options);
    await node.ready({ signal });
    const { nodeId, state, peers }: EmbeddedNodeStatus = await node.status();
    assert.deepEqual([node.endpoint, nodeId, state, peers], [listen, 'n1', 'serving', []]);
    await (await node.connect({ timeoutMs: 20_000 })).put('k', 'v');
    await using kv = await connect([node.endpoint]);
    assert.equal(await kv.get('k', patient), 'v');
    await node.stop();
  } finally {
    rmSync(options.data, { recursive: true });
  }
}

export async function embeddedCellWithKeyGroups(): Promise<void> {
  const [first, second] = await freeAddresses(2);
  const members = `n1=${first},n2=${second}`;
  const options = { members, replication: 2, cells: true, keyGroups: true, graceMs: 0 };
  const folder = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  try {
    await using n1 = await startNode({ ...options, node: 'n1', data: join(folder, 'n1') });
    await using n2 = await startNode({ ...options, node: 'n2', data: join(folder, 'n2') });
    await Promise.all([n1.ready(), n2.ready()]);
    await useGroup(await n1.connect());
  } finally {
    rmSync(folder, { recursive: true });
  }
}
