// Usage: node dist/test/released/0.10.0/sdk.js ENDPOINTS
//
// Runs the program of 0.9.0, then uses every export, option and result that release 0.10.0 added. It
// must compile against later types and pass on every later node, so change it only where the
// release was wrong.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createClient } from 'quorate';
import type * as Q from 'quorate';
import { startNode } from 'quorate/node';
import { startTestStore } from 'quorate/testing';
import { useReleasedSdk as useEarlierSdk } from '../0.9.0/sdk.js';

const patient = { timeoutMs: 20_000 };

async function stopsAsListeners(kv: Q.Kv<string>): Promise<void> {
  const worker = kv.queue<string>('mail').work(() => {});
  const consumer = kv.stream<string>('cart').consume('mailer', { handle() {} });
  const resumer = kv.saga('order', [{ name: 'pay', run() {} }]).resume();
  /* oxlint-disable typescript/unbound-method -- the release lets callers pass these methods */
  const listeners: ((signal: NodeJS.Signals) => Promise<void>)[] = [
    worker.stop,
    consumer.stop,
    resumer.stop,
  ];
  /* oxlint-enable typescript/unbound-method */
  for (const listener of listeners) await listener('SIGTERM');
}

async function useGroup(kv: Q.Kv<string>): Promise<void> {
  await kv.put('{ada}/cart', 'tea', patient);
  await kv.put('{adam}/cart', 'coffee', patient);
  assert.equal(await kv.count('{ada}/', patient), 1);
}

async function testStoreWithKeyGroups(): Promise<void> {
  await using store = await startTestStore({ keyGroups: true });
  await useGroup(store.kv);
}

async function freeAddresses(count: number): Promise<string[]> {
  const probes = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
  await Promise.all(probes.map((probe) => once(probe, 'listening')));
  const addresses = probes.map((probe) => `127.0.0.1:${(probe.address() as AddressInfo).port}`);
  await Promise.all(probes.map((probe) => once(probe.close(), 'close')));
  return addresses;
}

async function embeddedCellWithKeyGroups(): Promise<void> {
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

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  await using root = createClient({ endpoints, ...patient });
  await stopsAsListeners(root.namespace(`released/${Date.now()}/listeners/`));
  await testStoreWithKeyGroups();
  await embeddedCellWithKeyGroups();
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
