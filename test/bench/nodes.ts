// Measures whether throughput grows with the number of nodes. Each node gets the same small share
// of a core, as if it had a slow machine of its own, and callers and keys grow with the nodes. The
// clusters that are compared take turns. tools.md has the method.

import { Option } from 'commander';
import { formatCount } from '../../cli/output/format.js';
import { builtCheckout } from '../released/checkout.js';
import { Entrant, type Load } from './nodes/entrant.js';
import { WORKLOADS, type Workload } from './nodes/workloads.js';
import { withCpuShares } from './speed/cpu-shares.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { busySeconds, mainThreadWritesOf } from './speed/kernel-counts.js';
import { machineText } from './speed/machine.js';
import { cpuOf, sum } from './speed/measured.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { inOrderOf, tell } from './speed/turns.js';

/** The totals of one timed run of one cluster. Times are in seconds. */
interface Turn {
  readonly operations: number;
  readonly errors: number;
  readonly seconds: number;
  readonly messages: number;
  readonly nodesCpu: number;
  readonly clientCpu: number;
  readonly machineCpu: number;
}

const command = benchCommand(
  'nodes',
  'Measures larger clusters in alternating runs with three nodes, and with separate clusters of three.',
)
  .option('--sizes <numbers...>', 'of the larger clusters, in multiples of 3', ['12'])
  .addOption(new Option('--rows <names...>', 'only these').choices(Object.keys(WORKLOADS)))
  .option('--default-placement', 'without cells and key groups')
  .option('--beside <commit>', 'compare only with as many nodes of that commit, placed by default')
  .option('--share <percent>', 'of a core, for each node', wholeFrom(1), 10)
  .option('--keys <n>', 'for each node, both with and without a group', wholeFrom(100), 3_000)
  .option('--rounds <n>', 'turns of each cluster in each row', wholeFrom(1), 4)
  .option('--seconds <n>', 'of a turn', positive, 2)
  .option('--warm-up <seconds>', 'for each node and row', positive, 1)
  .addOption(
    new Option('--page', 'put the table into test/bench/scale.md').conflicts([
      'defaultPlacement',
      'beside',
    ]),
  )
  .parse();
const flags = command.opts<{
  folder: string;
  sizes: string[];
  rows?: string[];
  defaultPlacement?: true;
  beside?: string;
  share: number;
  keys: number;
  rounds: number;
  seconds: number;
  warmUp: number;
  page?: true;
}>();
const sizes = flags.sizes.map(Number);
if (!sizes.every((size) => size > 0 && size % 3 === 0))
  command.error(`--sizes must be multiples of 3, not ${flags.sizes.join(' ')}`);
const share = flags.share / 100;
const rows = (flags.rows ?? Object.keys(WORKLOADS)).map((name) => ({
  workload: WORKLOADS[name] as Workload,
  lines: [] as string[][],
}));
/** The columns that the page shows. The others help to find the bottleneck of a run. */
const rateTitles = [
  'Workload',
  'Nodes',
  'Throughput (ops/s)',
  ...(flags.beside === undefined ? ['3 nodes', 'Control'] : [flags.beside]).flatMap((name) => [
    `${name} (ops/s)`,
    'Ratio',
  ]),
];
const titles = [
  ...rateTitles,
  'Node CPU (µs/op)',
  'Messages per op',
  'CPU quota used (%)',
  'Client cores',
  'Busy cores',
  'Failed',
];

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
// Without the right to make control groups, fail before any node starts.
await withCpuShares([process.pid], 1, async () => {});
const checkout = flags.beside === undefined ? undefined : builtCheckout(flags.beside);
const processes = new Processes(flags.folder);
const machine = machineText(processes.folder);
tell(titles.join(' | '));
for (const size of sizes) await Promise.race([measure(size), processes.broken]);
const report = (columns: readonly string[]): string => {
  const table = markdownTable(
    columns,
    rows.flatMap(({ lines }) => lines),
  );
  return `${machine} \`--share ${flags.share} --rounds ${flags.rounds}\`.\n\n${table}`;
};
console.log(report(titles));
if (flags.page) await putInPage('nodes', report(rateTitles));
process.exit();

async function measure(size: number): Promise<void> {
  const entrants = await startEntrants(size);
  // Code that has seen all workloads is compiled differently, so half of the warm-up comes first.
  for (const { workload } of rows.toReversed())
    for (const entrant of entrants) await (await warmUp(entrant, workload)).stop();
  for (const { workload, lines } of rows) {
    const line = [workload.title, `${size}`, ...formatLanes(await byTurns(workload, entrants))];
    lines.push(line);
    tell(line.join(' | '));
  }
  await Promise.all(entrants.map((entrant) => entrant.stop()));
}

/** The first entrant is the one that is compared with the others. */
async function startEntrants(size: number): Promise<Entrant[]> {
  const keyGroups = flags.defaultPlacement !== true;
  const plain = { size, keysPerNode: flags.keys };
  const three = { ...plain, size: 3, keyGroups };
  const others =
    checkout === undefined
      ? { three, control: { ...three, count: size / 3 } }
      : { beside: { ...plain, checkout } };
  const all = { measured: { ...plain, keyGroups, cells: keyGroups && size > 3 }, ...others };
  const entrants: Entrant[] = [];
  for (const [name, options] of Object.entries(all))
    entrants.push(await Entrant.start(processes, `${name}-${size}`, options));
  return entrants;
}

/** Runs half of the warm-up. Each node compiles its own code, and all share the cores. */
async function warmUp(entrant: Entrant, workload: Workload): Promise<Load> {
  const load = await entrant.open(workload);
  await load.run((flags.warmUp * 1_000 * load.pids.length) / 2);
  return load;
}

/** The turns of one entrant in one row. */
interface Lane {
  readonly load: Load;
  readonly turns: Turn[];
}

/** The entrants take turns, so that a machine that is slow for a while slows all alike. */
async function byTurns(workload: Workload, entrants: readonly Entrant[]): Promise<Lane[]> {
  const lanes: Lane[] = [];
  for (const entrant of entrants) lanes.push({ load: await warmUp(entrant, workload), turns: [] });
  for (let round = 0; round < flags.rounds; round++) {
    for (const { load, turns } of inOrderOf(round, lanes))
      turns.push(await withCpuShares(load.pids, share, () => takeTurn(load)));
  }
  await Promise.all(lanes.map(({ load }) => load.stop()));
  return lanes;
}

async function takeTurn(load: Load): Promise<Turn> {
  const read = async () => [
    process.uptime(),
    sum(await Promise.all(load.pids.map(mainThreadWritesOf))),
    await cpuOf(load.pids),
    await cpuOf([process.pid]),
    await busySeconds(),
  ];
  const before = await read();
  const { operations, errors } = await load.run(flags.seconds * 1_000);
  const used = (await read()).map((now, at) => now - (before[at] ?? 0));
  const [seconds = 0, messages = 0, nodesCpu = 0, clientCpu = 0, machineCpu = 0] = used;
  return { operations, errors, seconds, messages, nodesCpu, clientCpu, machineCpu };
}

function per({ turns }: Lane, what: keyof Turn, unit: keyof Turn): number {
  return sum(turns.map((turn) => turn[what])) / sum(turns.map((turn) => turn[unit]));
}

function formatLanes(lanes: readonly Lane[]): string[] {
  const each = (format: (lane: Lane) => string): string => lanes.map(format).join(' / ');
  const mostCores = (what: keyof Turn): string =>
    Math.max(...lanes.map((lane) => per(lane, what, 'seconds'))).toFixed(1);
  // Rounded first, so that a ratio is that of the printed rates.
  const [rate = 0, ...others] = lanes.map((lane) => Math.round(per(lane, 'operations', 'seconds')));
  return [
    formatCount(rate),
    ...others.flatMap((other) => [formatCount(other), (rate / other).toFixed(2)]),
    each((lane) => formatCount(per(lane, 'nodesCpu', 'operations') * 1e6)),
    each((lane) => per(lane, 'messages', 'operations').toFixed(1)),
    each((lane) =>
      formatCount((100 * per(lane, 'nodesCpu', 'seconds')) / (lane.load.pids.length * share)),
    ),
    mostCores('clientCpu'),
    mostCores('machineCpu'),
    formatCount(sum(lanes.flatMap(({ turns }) => turns.map(({ errors }) => errors)))),
  ];
}
