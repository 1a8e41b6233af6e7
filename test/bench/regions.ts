// Usage: npm run bench -- regions
//
// Two regions of three nodes, 80 ms apart. Prints the tables of cluster/docs/regions.md. It needs
// root, and the packages that test/system/hosts/README.md lists.
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { formatCount } from '../../cli/output/format.js';
import { CONSISTENCY_LEVELS } from '../../src/core/quorums/consistency.js';
import { Network } from '../system/hosts/network.js';
import { TwoRegions } from '../system/hosts/regions.js';
import { percentile } from './percentiles.js';

const BULK_KEYS = 10_000;
const SINGLE_KEYS = 300;
const IDLE_MS = 5_000;

await using network = await Network.create();
const cluster = await TwoRegions.start(network);
const { east, west } = cluster;

function printRow(...cells: string[]): void {
  console.log(`| ${cells.join(' | ')} |`);
}

function printBytes(what: string, bytes: number): void {
  printRow(what, `${formatCount(Math.round(bytes))} bytes`);
}

function formatLatency(timesMs: readonly number[]): string {
  if (timesMs.length === 0) return 'not supported';
  return [0.5, 0.9].map((share) => percentile(timesMs, share).toFixed(1)).join(' / ');
}

async function importKeys(region: typeof east, prefix: string, valueBytes: number): Promise<void> {
  const lines = Array.from({ length: BULK_KEYS }, (_, i) =>
    JSON.stringify({ key: `${prefix}/${i}`, value: randomBytes(valueBytes / 2).toString('hex') }),
  );
  await region
    .kvctl('import', '-', '--consistency', 'LOCAL_QUORUM', '--zone', region.zone)
    .result(lines.join('\n'));
}

/** The bytes that cross the link because of `work`, including writes still in flight at its end. */
async function measureBytes(work: () => Promise<unknown>, idleBytesPerMs: number): Promise<number> {
  const [bytes, startedMs] = [network.delayedBytes, performance.now()];
  await work();
  await sleep(1_000);
  return network.delayedBytes - bytes - idleBytesPerMs * (performance.now() - startedMs);
}

async function printLatencies(): Promise<void> {
  printRow('Level', 'Get p50 / p90 (ms)', 'Put', 'Scan of one key');
  printRow('---', '---', '---', '---');
  for (const level of CONSISTENCY_LEVELS) {
    const crossesLink = ['QUORUM', 'ALL', 'LINEARIZABLE'].includes(level);
    const { get, put, scan, failures } = await east.runLoad(level, crossesLink ? 20 : 100);
    if (failures.length > 0) throw new Error(`requests at ${level} failed: ${failures[0]}`);
    printRow(`\`${level}\``, ...[get, put, scan].map(formatLatency));
  }
}

async function printTraffic(): Promise<void> {
  const before = network.delayedBytes;
  await sleep(IDLE_MS);
  const idle = (network.delayedBytes - before) / IDLE_MS;
  printBytes('Idle traffic per second', 1_000 * idle);
  const single = await measureBytes(() => east.runLoad('LOCAL_QUORUM', SINGLE_KEYS), idle);
  printBytes('Put of 100 bytes, one at a time', single / SINGLE_KEYS);
  for (const size of [100, 1_000]) {
    const bulk = await measureBytes(() => importKeys(east, `bulk${size}`, size), idle);
    printBytes(`Put of ${formatCount(size)} bytes, in an import`, bulk / BULK_KEYS);
  }
}

async function printConvergence(): Promise<void> {
  const reconnect = await cluster.cut();
  await cluster.untilConnected(2);
  for (const region of [east, west]) await importKeys(region, `cut/${region.zone}`, 100);
  await reconnect();
  const seconds = (await cluster.untilConverged()) / 1_000;
  printRow(
    `Convergence after a cut, with ${formatCount(BULK_KEYS)} puts on each side`,
    `${seconds.toFixed(1)} s`,
  );
}

// Warms up the nodes.
await east.runLoad('LOCAL_QUORUM', SINGLE_KEYS);
await printLatencies();
console.log();
printRow('Between the regions', 'Cost');
printRow('---', '---');
await printTraffic();
await printConvergence();
