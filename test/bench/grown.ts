// Runs one node whose store is much larger than its memory, under a mixed load at half its
// capacity. Needs the right to create a control group, which also limits the page cache.

import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Latencies } from '../../cli/admin/latencies.js';
import { formatCount } from '../../cli/output/format.js';
import { KvError } from '../../src/index.js';
import { builtCheckout } from '../released/checkout.js';
import { ControlGroup } from '../system/hosts/control-group.js';
import { mustExist, runCallers } from './speed/callers.js';
import { below, someValue } from './speed/draws.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { bytesIn, cpuOf, PeakMemory } from './speed/measured.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';
import { tell } from './speed/turns.js';

const VALUE_BYTES = 2_000;
const TTL_MS = 60_000;
const SCAN_ENTRIES = 20;
const CALLERS = 64;
const FILL_STEP = 100_000;
const GETS_MS = 10_000;
/** The baseline of a general-purpose cloud volume. */
const LIMITED_DISK = { bytesPerSecond: 125e6, readsPerSecond: 3_000 };
const KINDS = ['get', 'put', 'scan'] as const;
const TITLES = [
  'minute',
  'ops/s',
  ...KINDS.map((kind) => `${kind} p50 / p99, ms`),
  'CPU, µs',
  'memory, MB',
  'disk, MB',
  'read, KB/op',
  'written for a byte put',
  'failed',
];

const flags = benchCommand('grown', 'Shows whether a node with a grown store levels off.')
  .option('--keys <n>', `of ${VALUE_BYTES} bytes each`, wholeFrom(1_000), 5_000_000)
  .option('--container <MiB>', 'the limit of the node, with its cache', wholeFrom(384), 2_048)
  .option('--keep <folder>', 'keep the store there; a later run goes on with what it holds')
  .option('--limited-disk', 'after the fill, read at most 125 MB and 3,000 times per second')
  .option('--commit <commit>', 'run that build in place of this one')
  .option('--probe <minutes>', 'at full speed; the second half gives the capacity', positive, 6)
  .option('--rate <n>', 'operations per second, in place of half of the capacity', positive)
  .option('--minutes <n>', 'how long, after the probe', wholeFrom(0), 30)
  .option('--every <seconds>', 'how often a line is printed', positive, 300)
  .parse()
  .opts<{
    folder: string;
    keys: number;
    container: number;
    keep?: string;
    limitedDisk?: true;
    commit?: string;
    probe: number;
    rate?: number;
    minutes: number;
    every: number;
  }>();

/** The latencies and failures for one line of the table. */
class Period {
  readonly latencies = { get: new Latencies(), put: new Latencies(), scan: new Latencies() };
  failed = 0;
}

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
const group = new ControlGroup(flags.container * 2 ** 20);
console.log(machineText(processes.folder));
if (flags.keep !== undefined && existsSync(flags.keep)) evictFromPageCache(flags.keep);
const cluster = await QuorateCluster.start(processes, 'nodes', {
  size: 1,
  ...(flags.commit !== undefined && { checkout: builtCheckout(flags.commit) }),
  keptIn: flags.keep,
  script: group.script,
  env: { QUORATE_MEMORY: `${Math.floor(flags.container / 2)}MiB` },
});
const { kv, pids } = cluster;
let period = new Period();
try {
  await Promise.race([measure(), processes.broken]);
} finally {
  await cluster.stop();
  group[Symbol.dispose]();
}

async function measure(): Promise<void> {
  await fill();
  // After a start, a node reads its whole store, to check it and to fill its index.
  for (let read = -1; read !== diskTraffic().read; await sleep(3_000)) ({ read } = diskTraffic());
  tell(`the node is idle, and has read ${formatCount(diskTraffic().read / 1e6)} MB`);
  if (flags.limitedDisk)
    group.limitReads(cluster.folder, LIMITED_DISK.bytesPerSecond, LIMITED_DISK.readsPerSecond);
  console.log(`| ${TITLES.join(' | ')} |\n|${' --- |'.repeat(TITLES.length)}`);
  await report('gets', () => runCallers(CALLERS, GETS_MS, () => operate(0)));
  const rate = flags.rate ?? (await capacity()) / 2;
  for (let line = 1; line <= Math.ceil((flags.minutes * 60) / flags.every); line++)
    await report(((line * flags.every) / 60).toFixed(1), () => atRate(rate, flags.every * 1_000));
}

/**
 * Puts the keys in their order, which is quickest. Then it overwrites a fifth of them at random, so
 * that every level of the store has keys from everywhere, as after long use.
 */
async function fill(): Promise<void> {
  const countFile = join(cluster.folder, 'puts');
  const all = Math.round(1.2 * flags.keys);
  const done = existsSync(countFile) ? Number(readFileSync(countFile, 'utf8')) : 0;
  for (let start = done; start < all; start += FILL_STEP) {
    const end = Math.min(start + FILL_STEP, all);
    let next = start;
    const put = async (): Promise<void> => {
      while (next < end) {
        const number = next++;
        const key = keyOf(number < flags.keys ? number : below(flags.keys));
        await putPatiently(key);
      }
    };
    await Promise.all(Array.from({ length: 1_024 }, put));
    writeFileSync(countFile, `${end}`);
    tell(`${formatCount(end)} of ${formatCount(all)} puts have filled the store`);
  }
}

/** The fill outruns compaction, so LevelDB may stop it for longer than the longest timeout. */
async function putPatiently(key: string): Promise<void> {
  try {
    await kv.put(key, someValue(VALUE_BYTES), { timeoutMs: 60_000 });
  } catch (error) {
    if (!(error instanceof KvError && error.retryable)) throw error;
    await putPatiently(key);
  }
}

async function capacity(): Promise<number> {
  await halfOfProbe();
  return halfOfProbe();
}

function halfOfProbe(): Promise<number> {
  return report('probe', () => runCallers(CALLERS, flags.probe * 30_000, () => operate()));
}

/** Begins operations on schedule, whether earlier ones have ended or not. */
async function atRate(perSecond: number, durationMs: number): Promise<void> {
  const startMs = performance.now();
  for (let [begun, ms] = [0, 0]; ms < durationMs; ms = performance.now() - startMs) {
    for (; begun < (ms * perSecond) / 1_000; begun++) void operate();
    await sleep(1);
  }
}

/** Of 20 operations, 10 are gets, 7 overwrite, 2 put a new key that expires, and one is a scan. */
async function operate(draw = below(20)): Promise<void> {
  const [key, beganMs] = [keyOf(below(flags.keys)), performance.now()];
  const kind = draw < 10 ? 'get' : draw < 19 ? 'put' : 'scan';
  try {
    if (kind === 'get') mustExist(await kv.get(key));
    else if (kind === 'scan')
      for await (const entry of kv.scan({ gte: key, limit: SCAN_ENTRIES })) mustExist(entry);
    else if (draw < 17) await kv.put(key, someValue(VALUE_BYTES));
    else await kv.put(`expiring/${below(2 ** 50)}`, someValue(VALUE_BYTES), { ttlMs: TTL_MS });
    period.latencies[kind].record(performance.now() - beganMs);
  } catch (error) {
    if (period.failed++ === 0) tell(String(error));
  }
}

/** Prints a line about `work`, and returns its operations per second. */
async function report(label: string, work: () => Promise<unknown>): Promise<number> {
  const [cpu, io, startMs] = [await cpuOf(pids), diskTraffic(), performance.now()];
  const memory = new PeakMemory(pids);
  await work();
  memory.stop();
  const seconds = (performance.now() - startMs) / 1_000;
  const { latencies, failed } = period;
  period = new Period();
  const summaries = KINDS.map((kind) => latencies[kind].summary());
  const operations = summaries.reduce((count, summary) => count + summary.count, 0);
  const { read, written } = diskTraffic();
  const putBytes = latencies.put.summary().count * VALUE_BYTES;
  const cells = [
    label,
    formatCount(operations / seconds),
    ...summaries.map(({ p50Ms, p99Ms }) => `${p50Ms.toFixed(1)} / ${p99Ms.toFixed(0)}`),
    formatCount((((await cpuOf(pids)) - cpu) * 1e6) / operations),
    formatCount(memory.bytes / 1e6),
    formatCount(bytesIn(cluster.folder) / 1e6),
    formatCount((read - io.read) / 1e3 / operations),
    putBytes === 0 ? '' : ((written - io.written) / putBytes).toFixed(1),
    formatCount(failed),
  ];
  console.log(`| ${cells.join(' | ')} |`);
  return operations / seconds;
}

/** The bytes that the node has read from the disk and written to it so far. */
function diskTraffic(): { read: number; written: number } {
  const text = readFileSync(`/proc/${pids[0]}/io`, 'utf8');
  const bytes = (name: string) => Number(new RegExp(`^${name}_bytes: (\\d+)`, 'm').exec(text)?.[1]);
  return { read: bytes('read'), written: bytes('write') };
}

/** Pages that an earlier run has cached would not count toward the limit of this one. */
function evictFromPageCache(folder: string): void {
  const evict = ['dd', 'if={}', 'iflag=nocache', 'count=0', 'status=none'];
  execFileSync('find', [folder, '-name', '*.ldb', '-exec', ...evict, ';']);
}

function keyOf(number: number): string {
  return `key/${String(number).padStart(10, '0')}`;
}
