// Overwrites, deletes and expiry at full speed. The keys that are deleted or expire are never used
// again, so memory and disk use level off only if the nodes really forget them.

import { join } from 'node:path';
import { formatCount } from '../../cli/output/format.js';
import { askAs } from '../support/unary-calls.js';
import { below, keyOf, runCallers, someValue } from './speed/callers.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { bytesIn, cpuOf, PeakMemory } from './speed/measured.js';
import { Processes } from './speed/processes.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster } from './speed/quorate.js';
import { PUT, VALUE_BYTES } from './speed/rows.js';
import { fill, tell } from './speed/turns.js';

const TTL_MS = 10_000;
/** A key is deleted this many operations after it was put. */
const LIFE = 80_000;
const TITLES = [
  'minute',
  'ops/s',
  'p99, ms',
  'CPU, µs',
  'memory, MB',
  'disk, MB',
  'records',
  'failed',
];

const flags = benchCommand('soak', 'Shows whether rate, memory and disk use level off.')
  .option('--minutes <n>', 'how long', positive, 30)
  .option('--every <seconds>', 'how often a line is printed', positive, 60)
  .option('--keys <n>', 'that are overwritten', wholeFrom(1_000), 1_000_000)
  .parse()
  .opts<{ folder: string; minutes: number; every: number; keys: number }>();

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
console.log(machineText(processes.folder));
const cluster = await QuorateCluster.start(processes, 'nodes', { size: 3 });
let operations = 0;
await Promise.race([soak(), processes.broken]);
await cluster.stop();

async function soak(): Promise<void> {
  const data = { keys: flags.keys, valueBytes: VALUE_BYTES };
  await fill({ store: quorateStore('Quorate', cluster), data });
  console.log('CPU is that of all nodes for one operation. Memory and disk are of the largest.\n');
  print(TITLES);
  print(TITLES.map((title) => '-'.repeat(title.length)));
  for (let line = 1; line <= Math.ceil((flags.minutes * 60) / flags.every); line++) {
    const [before, memory] = [await cpuOf(cluster.pids), new PeakMemory(cluster.pids)];
    const seen = await runCallers(PUT.inFlight, flags.every * 1_000, operate);
    memory.stop();
    const figures = [
      (seen.operations * 1_000) / seen.durationMs,
      seen.p99Ms,
      (((await cpuOf(cluster.pids)) - before) * 1e6) / seen.operations,
      memory.bytes / 1e6,
      Math.max(...['n1', 'n2', 'n3'].map((id) => bytesIn(join(cluster.folder, id)))) / 1e6,
      await countRecords(),
      seen.errors,
    ];
    print([
      ((line * flags.every) / 60).toFixed(flags.every % 60 === 0 ? 0 : 2),
      ...figures.map((each) => formatCount(each)),
    ]);
    if (seen.firstError !== undefined) tell(seen.firstError);
  }
}

/** Of eight operations, five overwrite, one puts a key that expires, one a new key, one deletes. */
function operate(): Promise<unknown> {
  const { kv } = cluster;
  const number = operations++;
  const value = someValue(VALUE_BYTES);
  if (number % 8 === 0) return kv.put(`expiring/${keyOf(number)}`, value, { ttlMs: TTL_MS });
  if (number % 8 === 1) return kv.put(`passing/${keyOf(number)}`, value);
  if (number % 8 === 2) return kv.delete(`passing/${keyOf(number - 1 - LIFE)}`);
  return kv.put(keyOf(below(flags.keys)), value);
}

/** The keys and tombstones of one node. If they keep growing, their removal is falling behind. */
async function countRecords(): Promise<number> {
  const { contents } = await askAs('', cluster.endpoints[0] as string, (client) => client.status());
  return contents ? contents.keys + contents.tombstones : 0;
}

function print(cells: readonly string[]): void {
  console.log(`| ${cells.map((cell, at) => cell.padStart(TITLES[at]?.length ?? 0)).join(' | ')} |`);
}
