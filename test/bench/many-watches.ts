import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { startEtcd } from './many-watches/etcd.js';
import { startQuorate } from './many-watches/quorate.js';
import { PUTS_PER_SECOND, type WatchedStore } from './many-watches/store.js';
import { percentile } from './percentiles.js';
import { etcdVersion, HOW_TO_GET_ETCD } from './speed/etcd.js';
import { cpuSecondsOf } from './speed/kernel-counts.js';
import { Processes } from './speed/processes.js';

// Thousands of prefix watches on one connection, beside etcd. Prints a Markdown table. Needs Linux.
//
// Usage: npm run bench -- many-watches [--nodes 3,6] [--watches 10,2000,8000] [--seconds 4]

const { values: options } = parseArgs({
  options: {
    nodes: { type: 'string', default: '3,6' },
    watches: { type: 'string', default: '10,2000,8000' },
    seconds: { type: 'string', default: '4' },
  },
});
const seconds = Number(options.seconds);
const COLUMNS = [
  'Store',
  'Nodes',
  'Watches',
  'Time to open (s)',
  'As many scans (s)',
  'Idle CPU (%)',
  'CPU per put (ms)',
  'Delivery p50 / p99 (ms)',
];

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(tmpdir());
const hasEtcd = etcdVersion() !== undefined;
if (!hasEtcd) console.error(HOW_TO_GET_ETCD);
printRow(COLUMNS);
printRow(COLUMNS.map(() => '---'));
for (const size of options.nodes.split(',').map(Number)) {
  for (const start of hasEtcd ? [startQuorate, startEtcd] : [startQuorate]) {
    const store = await start(processes, size);
    printRow([store.name, size, 0, '', '', await measureIdle(store), '', '']);
    for (const users of options.watches.split(',').map(Number))
      printRow([
        store.name,
        size,
        users.toLocaleString('en-US'),
        ...(await measureWatches(store, users)),
      ]);
    await store.stop();
  }
}

function printRow(cells: readonly (string | number)[]): void {
  process.stdout.write(`| ${cells.join(' | ')} |\n`);
}

async function measureWatches(store: WatchedStore, users: number): Promise<string[]> {
  const scans = await measure(store, () => store.scan(users));
  const opening = await measure(store, () => store.open(users));
  // The first deliveries compile code, and are not measured.
  await store.write(users, PUTS_PER_SECOND);
  const idle = await measureIdle(store);
  const puts = Math.ceil(seconds * PUTS_PER_SECOND);
  const writing = await measure(store, () => store.write(users, puts));
  await store.closeWatches();
  return [
    opening.wallSeconds.toFixed(2),
    scans.wallSeconds.toFixed(2),
    idle,
    ((1_000 * writing.cpuSeconds) / puts).toFixed(1),
    [0.5, 0.99].map((share) => percentile(writing.result, share).toFixed(1)).join(' / '),
  ];
}

/** In percent of one core, after the earlier work has had time to end. */
async function measureIdle(store: WatchedStore): Promise<string> {
  await sleep(seconds * 500);
  const { cpuSeconds, wallSeconds } = await measure(store, () => sleep(seconds * 1_000));
  return ((100 * cpuSeconds) / wallSeconds).toFixed(0);
}

async function measure<T>({ pids }: WatchedStore, work: () => Promise<T>) {
  const readCpu = async () => (await Promise.all(pids.map(cpuSecondsOf))).reduce((a, b) => a + b);
  const before = await readCpu();
  const beganMs = performance.now();
  const result = await work();
  const wallSeconds = (performance.now() - beganMs) / 1_000;
  return { result, wallSeconds, cpuSeconds: (await readCpu()) - before };
}
