// Usage: npm run bench -- load [--help]
//
// Successes per second against offered load. Requests arrive at a fixed rate, whether or not
// earlier ones have ended, as they do at a web server. A load of 1 is what waiting callers achieve.

import { execFileSync } from 'node:child_process';
import { availableParallelism } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { Option } from 'commander';
import { DEFAULT_TIMEOUT_MS } from '../../src/core/limits.js';
import { connect, json, KvError, type Kv } from '../../src/index.js';
import { lineChart, type Series } from './speed/chart.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

/**
 * Prepares a run, whose name is part of its keys. Returns a function that makes call number `n`.
 */
type Work = (kv: Kv<number>, run: string) => (n: number) => Promise<unknown>;

interface LoadResult {
  /** Calls and successes per second. */
  readonly offered: number;
  readonly successes: number;
  /** Failures by their outcome. */
  readonly refused: number;
  readonly unknown: number;
  /** From the last call until all had ended. */
  readonly drainMs: number;
  /** The percentage of its core that the client has used. */
  readonly cpu: number;
}

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const WORKS: Record<string, Work> = {
  put: (kv) => (n) => kv.put(`key/${n % 10_000}`, n),
  transaction: (kv, run) => (n) =>
    kv.transaction().put(`${run}/a${n}`, n).put(`${run}/b${n}`, n).put(`${run}/c${n}`, n).commit(),
  callback: (kv, run) => (n) =>
    kv.transaction(async (tx) => tx.put(`${run}/${n}`, (await tx.get(`${run}/${n}`)) ?? n)),
  'hot-put': (kv, run) => (n) => kv.put(run, n, LINEARIZABLE),
  'hot-atomic': (kv, run) => () => kv.atomic(run, (count = 0) => count + 1),
  'hot-order': (kv, run) => (n) => kv.atomic([run, `${run}/${n}`], ([sold = 0]) => [sold + 1, n]),
  'hot-transaction': (kv, run) => (n) =>
    kv.transaction().put(run, n).put(`${run}/${n}`, n).commit(),
  'hot-append'(kv, run) {
    const stream = kv.stream<number>(run);
    return (n) => stream.append([n]);
  },
  'hot-counter'(kv, run) {
    const counter = kv.counter(run);
    return () => counter.add(1);
  },
  'hot-saga'(kv, run) {
    const saga = kv.saga<number>(run, [
      { name: 'sell', run: ({ tx }) => tx.update(run, (sold = 0) => sold + 1) },
    ]);
    return (n) => saga.run(`${n}`, n);
  },
  'hot-lock': (kv, run) => async () => (await kv.lock(run, { waitMs: 5_000 })).release(),
};

const CALLERS = 256;
/** A collapse begins when the first timeouts pass, so successes count only from then on. */
const LEAD_MS = DEFAULT_TIMEOUT_MS;
const CAPACITY_MS = 1_500;
/** The warm-up ends when this many runs in a row have not raised the rate by a tenth. */
const FLAT_RUNS = 3;

const options = benchCommand('load', 'Successes per second against offered load.')
  .addOption(
    new Option('--works <names...>').choices(Object.keys(WORKS)).default(Object.keys(WORKS)),
  )
  .option(
    '--loads <list>',
    'multiples of the capacity',
    (list) => list.split(',').map(positive),
    [1, 2, 5, 10],
  )
  .option('--seconds <n>', 'how long each load is measured', positive, 10)
  .option('--connections <n>', 'how many connections share the calls', wholeFrom(1), 1)
  .option('--page', 'write the table and the chart into stress.md')
  .parse()
  .opts<{
    works: string[];
    loads: number[];
    seconds: number;
    connections: number;
    page?: true;
    folder: string;
  }>();

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(options.folder);
const machine = machineText(processes.folder);
const cluster = await QuorateCluster.start(processes, 'nodes', { size: 3 });
keepCoreForClient();
const kvs = await Promise.all(
  Array.from({ length: options.connections }, () =>
    connect({ endpoints: cluster.endpoints, codec: json<number>() }),
  ),
);
let runs = 0;

const lines: string[][] = [];
const series: Series[] = [];
for (const name of options.works) {
  const work = WORKS[name] as Work;
  const capacity = await capacityOf(work);
  const results: LoadResult[] = [];
  for (const load of options.loads) {
    const result = await offer(callOf(work), load * capacity, options.seconds * 1_000);
    console.error(
      name,
      load,
      ...Object.entries(result).map(([what, n]) => `${what} ${formatRounded(n)}`),
    );
    results.push(result);
  }
  // Waiting callers leave pauses, so the best rate is often above theirs.
  const rates = results.map(({ successes }) => successes);
  const best = Math.max(...rates);
  lines.push([
    name,
    ...rates.map(formatRounded),
    (Math.min(...rates.slice(rates.indexOf(best))) / best).toFixed(2),
    formatRounded(Math.max(...results.map(({ offered }) => offered))),
    formatRounded(Math.max(...results.map(({ cpu }) => cpu))),
    formatRounded(results.reduce((sum, { unknown }) => sum + unknown, 0)),
    (Math.max(...results.map(({ drainMs }) => drainMs)) / 1_000).toFixed(1),
  ]);
  const points = results.map(
    ({ offered, successes }) => [offered / best, successes / best] as const,
  );
  series.push({ label: name, points });
}
const titles = [
  'Workload',
  ...options.loads.map((load) => `${load}× load`),
  'Retained',
  'Peak offered (ops/s)',
  'Client CPU (%)',
  'Unknown outcomes',
  'Backlog (s)',
];
const table = markdownTable(titles, lines);
console.log(table);
if (options.page) {
  const panel = { label: 'successes ÷ best rate', series };
  const chart = lineChart('Successes against offered load', 'offered load ÷ best rate', [panel]);
  await putInPage(
    'load',
    `${machine}\n\n![Successes against offered load](load.svg)\n\n${table}`,
    chart,
  );
}
await Promise.all(kvs.map((kv) => kv.close()));
await cluster.stop();

function formatRounded(n: number): string {
  return Math.round(n).toLocaleString('en');
}

/** Making ten times the requests costs CPU, which must not be taken from the nodes. */
function keepCoreForClient(): void {
  const last = availableParallelism() - 1;
  if (last === 0) return;
  for (const pid of cluster.pids) execFileSync('taskset', ['-acp', `0-${last - 1}`, `${pid}`]);
  execFileSync('taskset', ['-acp', `${last}`, `${process.pid}`]);
}

/** The calls of a new run, spread over the connections. */
function callOf(work: Work): () => Promise<unknown> {
  const run = `run${runs++}`;
  const calls = kvs.map((kv) => work(kv, run));
  let n = 0;
  return () => (calls[++n % calls.length] as ReturnType<Work>)(n);
}

/** Code is slow until it is compiled, so the best run counts. */
async function capacityOf(work: Work): Promise<number> {
  let best = 0;
  for (let flatRuns = 0; flatRuns < FLAT_RUNS; flatRuns++) {
    const rate = await rateOf(callOf(work));
    if (rate > 1.1 * best) flatRuns = -1;
    best = Math.max(best, rate);
  }
  return best;
}

async function rateOf(call: () => Promise<unknown>): Promise<number> {
  const untilMs = performance.now() + CAPACITY_MS;
  let successes = 0;
  const count = (): number => (successes += Number(performance.now() < untilMs));
  const caller = async (): Promise<void> => {
    while (performance.now() < untilMs) await call().then(count, () => undefined);
  };
  await Promise.all(Array.from({ length: CALLERS }, caller));
  return (successes * 1_000) / CAPACITY_MS;
}

async function offer(
  call: () => Promise<unknown>,
  perSecond: number,
  measuredMs: number,
): Promise<LoadResult> {
  const stormMs = LEAD_MS + measuredMs;
  const startMs = performance.now();
  const cpuBefore = process.cpuUsage();
  const [fromMs, untilMs] = [startMs + LEAD_MS, startMs + stormMs];
  let [begun, ended, successes, refused, unknown] = [0, 0, 0, 0, 0];
  const succeeded = (): void => {
    ended++;
    const nowMs = performance.now();
    if (nowMs >= fromMs && nowMs < untilMs) successes++;
  };
  const failed = (error: unknown): void => {
    if (!(error instanceof KvError)) throw error;
    ended++;
    if (error.outcome === 'none') refused++;
    else unknown++;
  };
  for (let nowMs = startMs; nowMs < untilMs; nowMs = performance.now()) {
    // Sockets deliver requests in portions, between which answers are read. So does this loop.
    const due = Math.min(((nowMs - startMs) * perSecond) / 1_000, begun + 2_000);
    for (; begun < due; begun++) call().then(succeeded, failed);
    await sleep(1);
  }
  const { user, system } = process.cpuUsage(cpuBefore);
  const isOver = (): boolean => ended === begun;
  while (!isOver()) await sleep(10);
  return {
    offered: (begun * 1_000) / stormMs,
    successes: (successes * 1_000) / (untilMs - fromMs),
    refused,
    unknown,
    drainMs: performance.now() - untilMs,
    cpu: (user + system) / 10 / stormMs,
  };
}
