// Whether more nodes do more. Each node gets the same small share of a core, as if it had a slow
// machine of its own, and callers and keys grow with the nodes. scale.md has the method.

import { Option } from 'commander';
import { formatCount } from '../../cli/output/format.js';
import { withCpuShares } from './speed/cpu-shares.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { busySeconds, mainThreadWritesOf } from './speed/kernel-counts.js';
import { machineText } from './speed/machine.js';
import { cpuOf, sum } from './speed/measured.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster } from './speed/quorate.js';
import { VALUE_BYTES } from './speed/rows.js';
import { scanUntilCached } from './speed/scan-cache.js';
import type { Seen, Store, Task } from './speed/task.js';
import { tell, type Entrant } from './speed/turns.js';

interface Work extends Pick<Task, 'level' | 'operation' | 'rangeKeys'> {
  readonly title: string;
  /** For each node. */
  readonly callers: number;
  /** For each node. Default: one for all. */
  readonly connections?: number;
}

/** What one turn took. Times are in seconds. */
interface Turn {
  readonly operations: number;
  readonly errors: number;
  readonly seconds: number;
  readonly messages: number;
  readonly nodesCpu: number;
  readonly clientCpu: number;
  readonly machineCpu: number;
}

const MIX = { level: 'QUORUM', operation: 'mix', callers: 64 } as const;
const ROUNDS = { level: 'LINEARIZABLE', callers: 64 } as const;
const WORKS: Readonly<Record<string, Work>> = {
  mix: { ...MIX, title: '`QUORUM` get and put, half each' },
  linearizable: { ...ROUNDS, title: '`LINEARIZABLE` put', operation: 'put' },
  transaction: { ...ROUNDS, title: 'transaction of 3 puts', operation: 'transaction', callers: 16 },
  scan: {
    title: '`QUORUM` scan of 100 keys, cached',
    level: 'QUORUM',
    operation: 'scan',
    rangeKeys: 100,
    callers: 8,
  },
  connections: { ...MIX, title: 'get and put, 8 connections for each node', connections: 8 },
};
const TITLES = [
  'Workload',
  'Nodes',
  'Throughput (ops/s)',
  '3 nodes beside it (ops/s)',
  'Ratio',
  'Node CPU (µs/op)',
  'Messages per op',
  'Client CPU (µs/op)',
  'CPU quota used',
  'Busy cores',
  'Failed',
];
const KEYS_PER_NODE = 3_000;
/** Before the turns of a row, connections are opened and code is recompiled, without a CPU limit. */
const LEAD_IN_MS = 3_000;

const flags = benchCommand(
  'nodes',
  'Measures larger clusters in alternating runs with one of three nodes.',
)
  .option('--sizes <numbers...>', 'of the larger clusters', ['6', '9', '12'])
  .addOption(new Option('--rows <names...>', 'only these').choices(Object.keys(WORKS)))
  .option('--share <percent>', 'of a core, for each node', wholeFrom(1), 12)
  .option('--rounds <n>', 'turns of each cluster in each row', wholeFrom(1), 4)
  .option('--seconds <n>', 'of a turn', positive, 2)
  .option('--warm-up <seconds>', 'for each node and row', positive, 1.1)
  .option('--page', 'put the table into test/bench/scale.md')
  .parse()
  .opts<{
    folder: string;
    sizes: string[];
    rows?: string[];
    share: number;
    rounds: number;
    seconds: number;
    warmUp: number;
    page?: true;
  }>();
const sizes = flags.sizes.map(wholeFrom(4));
const share = flags.share / 100;
const rows = (flags.rows ?? Object.keys(WORKS)).map((name) => ({
  work: WORKS[name] as Work,
  turnsOfThree: [] as Turn[],
  lines: [] as string[][],
}));

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
// Without the right to make control groups, fail before any node starts.
await withCpuShares([process.pid], 1, async () => {});
const processes = new Processes(flags.folder);
const machine = machineText(processes.folder);
await Promise.race([measure(), processes.broken]);
const lines = rows.flatMap(({ work, turnsOfThree, lines: larger }) => [
  [work.title, ...cellsOf(3, turnsOfThree)],
  ...larger.map((cells) => ['', ...cells]),
]);
const text = `${machine} \`--share ${flags.share}\`.\n\n${markdownTable(TITLES, lines)}`;
console.log(text);
if (flags.page) await putInPage('nodes', text);
process.exit();

async function measure(): Promise<void> {
  // Every ratio depends on this cluster, so it warms up as long as the largest one.
  const three = await start(3, Math.max(...sizes));
  for (const size of sizes) {
    const larger = await start(size);
    for (const row of rows) {
      const [ofThree, ofLarger] = await byTurns(row.work, [three, larger]);
      const cells = cellsOf(size, ofLarger ?? [], ofThree ?? []);
      row.turnsOfThree.push(...(ofThree ?? []));
      row.lines.push(cells);
      tell(`${row.work.title}: ${cells.join(' | ')}`);
    }
    await larger.store.stop();
  }
  await three.store.stop();
}

async function start(size: number, warmUpFactor = size): Promise<Entrant> {
  const cluster = await QuorateCluster.start(processes, `${size}`, { size });
  const store = quorateStore(`${size} nodes`, cluster);
  const data = { keys: size * KEYS_PER_NODE, valueBytes: VALUE_BYTES };
  await store.load(data, 0);
  // Each node compiles its own code, and all share the cores.
  for (const { work } of rows.toReversed())
    await run(work, { store, data }, flags.warmUp * 1_000 * warmUpFactor);
  return { store, data };
}

/** The turns of each cluster. A machine that is slow for a while slows all alike. */
async function byTurns(work: Work, entrants: readonly Entrant[]): Promise<Turn[][]> {
  const lanes = entrants.map((entrant) => ({ entrant, turns: [] as Turn[] }));
  for (const { store, data } of entrants) {
    await run(work, { store, data }, LEAD_IN_MS);
    if (work.operation === 'scan')
      await scanUntilCached(taskOf(work, store), store, data, LEAD_IN_MS);
  }
  for (let round = 0; round < flags.rounds; round++) {
    for (const { entrant, turns } of round % 2 === 0 ? lanes : lanes.toReversed())
      turns.push(await withCpuShares(entrant.store.pids, share, () => takeTurn(work, entrant)));
  }
  return lanes.map(({ turns }) => turns);
}

async function takeTurn(work: Work, entrant: Entrant): Promise<Turn> {
  const { pids } = entrant.store;
  const read = async () => [
    process.uptime(),
    sum(await Promise.all(pids.map(mainThreadWritesOf))),
    await cpuOf(pids),
    await cpuOf([process.pid]),
    await busySeconds(),
  ];
  const before = await read();
  const { operations, errors } = await run(work, entrant, flags.seconds * 1_000);
  const used = (await read()).map((now, at) => now - (before[at] ?? 0));
  const [seconds = 0, messages = 0, nodesCpu = 0, clientCpu = 0, machineCpu = 0] = used;
  return { operations, errors, seconds, messages, nodesCpu, clientCpu, machineCpu };
}

function taskOf(work: Work, store: Store): Task {
  const size = store.pids.length;
  const connections = work.connections === undefined ? 1 : work.connections * size;
  return { ...work, connections, inFlight: work.callers * size };
}

async function run(work: Work, { store, data }: Entrant, durationMs: number): Promise<Seen> {
  const seen = await store.run(taskOf(work, store), data, durationMs);
  if (seen.errors > 0) tell(`${store.name}, ${work.title}: ${seen.firstError}`);
  return seen;
}

function cellsOf(size: number, turns: readonly Turn[], ofThree?: readonly Turn[]): string[] {
  const per = (what: keyof Turn, unit: keyof Turn, of = turns): number =>
    sum(of.map((turn) => turn[what])) / sum(of.map((turn) => turn[unit]));
  // Rounded first, so that the ratio is that of the printed rates.
  const rate = Math.round(per('operations', 'seconds'));
  const baseline = ofThree && Math.round(per('operations', 'seconds', ofThree));
  return [
    `${size}`,
    formatCount(rate),
    ...(baseline === undefined ? ['', ''] : [formatCount(baseline), (rate / baseline).toFixed(1)]),
    formatCount(per('nodesCpu', 'operations') * 1e6),
    per('messages', 'operations').toFixed(2),
    formatCount(per('clientCpu', 'operations') * 1e6),
    `${Math.round((100 * per('nodesCpu', 'seconds')) / (size * share))} %`,
    per('machineCpu', 'seconds').toFixed(1),
    formatCount(sum(turns.map((turn) => turn.errors))),
  ];
}
