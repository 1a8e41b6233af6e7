// Usage: node dist/test/system/hosts/rates.js KEYS VALUE_BYTES ROUND_TRIP_MS...
//
// Prints the keys per second of each kind of bulk transfer, at each round-trip time.
import { trustTokenOf } from '../../support/trust-folder.js';
import { randomBytes } from 'node:crypto';
import { cpSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { HostedNode, PORT, startNodes } from './cluster.js';
import type { Host } from './host.js';
import { Network, type EndFault } from './network.js';

/** Each poll starts a process, so frequent polls would slow down what is measured. */
const LOOK_MS = 100;

const [keys = 100_000, valueBytes = 100, ...distances] = process.argv.slice(2).map(Number);
for (const roundTripMs of distances) await printRatesAt(roundTripMs);

async function printRatesAt(roundTripMs: number): Promise<void> {
  await using network = await Network.create();
  const inFolder = (name: string): string => join(network.folder, name);
  const [n1, n2, n3] = await startNodes(network);
  const [near, far] = [await network.add('near'), await network.add('far')];
  const joining = { QUORATE_MEMBERS: '', QUORATE_SEEDS: n1.endpoint };
  const n4 = new HostedNode(await network.add('n4'), inFolder('n4'), joining);
  const setApart = async (host: Host, others: HostedNode[]): Promise<EndFault | undefined> =>
    roundTripMs > 0
      ? network.delay(
          host,
          roundTripMs,
          others.map((node) => node.host),
        )
      : undefined;
  const bringBack = await setApart(n3.host, [n1, n2]);
  await setApart(n4.host, [n1, n2, n3]);
  await setApart(far, [n1, n2, n3]);
  const kvctlOn = async (host: Host, ...args: string[]): Promise<void> => {
    await host.startKvctl(...args, '--endpoints', n1.endpoint).result();
  };
  const time = async (name: string, work: () => Promise<void>): Promise<void> => {
    const beganMs = performance.now();
    await work();
    const seconds = (performance.now() - beganMs) / 1_000;
    const rate = Math.round(keys / seconds);
    console.log(`${roundTripMs} ms, ${name}: ${seconds.toFixed(1)} s, ${rate} keys a second`);
  };
  const afterStart = async (name: string, isDone: () => Promise<boolean>): Promise<void> => {
    await n3.start().says('node.listening');
    await time(name, async () => {
      while (!(await isDone())) await sleep(LOOK_MS);
    });
    await n3.ready();
  };

  await n3.stop('SIGTERM');
  cpSync(n3.folder, inFolder('before'), { recursive: true });
  const lines = Array.from(
    { length: keys },
    (_, i) => `{"key":"k${i}","value":"${randomValue()}"}\n`,
  );
  writeFileSync(inFolder('keys.jsonl'), lines.join(''));
  await kvctlOn(near, 'import', inFolder('keys.jsonl'));
  await afterStart('hints', async () => (await sum('quorate_hints_owed', n1, n2)) === 0);

  await n3.stop('SIGTERM');
  rmSync(n3.folder, { recursive: true });
  cpSync(inFolder('before'), n3.folder, { recursive: true });
  n3.env['QUORATE_TRUST_FOLDER'] = trustTokenOf(n3.folder);
  const repaired = 'quorate_repaired_records_total';
  const before = await sum(repaired, n1, n2);
  await afterStart('anti-entropy', async () => (await sum(repaired, n1, n2, n3)) - before >= keys);

  await n3.stop('SIGTERM');
  rmSync(n3.folder, { recursive: true });
  n3.env['QUORATE_TRUST_FOLDER'] = '';
  await afterStart('rebuild', async () => (await n3.metric('quorate_state', 'serving')) === 1);

  await bringBack?.();
  await time('backup', () => kvctlOn(far, 'backup', inFolder('backups')));
  await time('export', () => kvctlOn(far, 'export', inFolder('export.jsonl')));

  await n4.start().says('node.listening');
  await time('member change', () => kvctlOn(near, 'cluster', 'add', `n4=n4:${PORT}/z4`));
}

function randomValue(): string {
  return randomBytes(valueBytes).toString('base64').slice(0, valueBytes);
}

async function sum(metric: string, ...nodes: HostedNode[]): Promise<number> {
  return (await Promise.all(nodes.map((node) => node.metric(metric)))).reduce((a, b) => a + b);
}
