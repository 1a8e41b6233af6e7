// What callers notice when one of three nodes fails. tools.md has the method.
// Progress goes to standard error, the tables to standard output.

import { writeFileSync } from 'node:fs';
import { Option } from 'commander';
import { builtCheckout } from '../released/checkout.js';
import { measureEtcd, measurePauses, PAUSE_GROUPS, type Pause } from './failover/pauses.js';
import { FAULTS, FaultyCluster, type Fault } from './failover/faulty-cluster.js';
import { measureStorm, STORM_ROWS, type Storm } from './failover/storms.js';
import { etcdVersion, HOW_TO_GET_ETCD } from './speed/etcd.js';
import { benchCommand, positive } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { tell } from './speed/turns.js';

interface Flags {
  readonly folder: string;
  readonly rows?: string;
  readonly faults?: string;
  readonly seconds: number;
  readonly commit?: string;
  readonly json?: string;
  readonly page?: true;
}

const PAUSE_ROWS = PAUSE_GROUPS.flat();
const ROWS = [...PAUSE_ROWS, 'etcd', ...STORM_ROWS];

const command = benchCommand('failover', 'Measures pauses when a node fails, beside etcd.')
  .option('--rows <names>', `only some of ${ROWS.join(', ')}, with commas between them`)
  .option('--faults <names>', `only some of ${FAULTS.join(', ')}`)
  .option('--seconds <n>', 'of each fault and each load', positive, 2)
  .addOption(
    new Option('--commit <commit>', 'use its nodes, and its SDK for the steady callers').conflicts(
      'page',
    ),
  )
  .option('--json <file>', 'write the figures there')
  .option('--page', 'write the table of maximum latencies into stress.md')
  .parse();
const flags = command.opts<Flags>();

function chosen<T extends string>(all: readonly T[], list: string | undefined): T[] {
  const names = list?.split(',') ?? all;
  for (const name of names) {
    if (!all.includes(name as T)) command.error(`"${name}" is none of ${all.join(', ')}.`);
  }
  return all.filter((name) => names.includes(name));
}

const rows = chosen(ROWS, flags.rows);
const faults = chosen(FAULTS, flags.faults);
const pauseRows = PAUSE_ROWS.filter((row) => rows.includes(row));
const durationMs = flags.seconds * 1_000;
const build = flags.commit === undefined ? {} : { checkout: builtCheckout(flags.commit) };
const processes = new Processes(flags.folder);
const machine = machineText(processes.folder, { etcd: etcdVersion() });

async function measure() {
  const cluster = await FaultyCluster.start(processes, build);
  const pauses: Pause[] = [];
  for (const group of PAUSE_GROUPS) {
    const selected = group.filter((row) => rows.includes(row));
    if (selected.length > 0)
      pauses.push(...(await measurePauses(cluster, selected, faults, durationMs)));
  }
  const storms: Storm[] = [];
  for (const row of rows) {
    if (STORM_ROWS.includes(row)) storms.push(await measureStorm(cluster, row, durationMs));
  }
  await cluster.stop();
  const hasEtcd = rows.includes('etcd') && etcdVersion() !== undefined;
  if (rows.includes('etcd') && !hasEtcd) tell(HOW_TO_GET_ETCD);
  return { pauses, storms, etcd: hasEtcd ? await measureEtcd(processes) : [] };
}

const results = await Promise.race([measure(), processes.broken]);
if (flags.json !== undefined)
  writeFileSync(flags.json, `${JSON.stringify(results, undefined, 2)}\n`);

type Line = readonly string[];

const table = (titles: Line, lines: readonly Line[]): string[] =>
  lines.length > 0 ? [markdownTable(titles, lines)] : [];
const lineOf = (name: string, cell: (fault: Fault) => number | undefined, digits = 0): Line => [
  name,
  ...faults.map((fault) => cell(fault)?.toFixed(digits) ?? ''),
];
const pauseOf = (row: string, fault: Fault): Pause | undefined =>
  results.pauses.find((pause) => pause.row === row && pause.fault === fault);
const failedOf = (fault: Fault): number =>
  pauseRows.reduce((sum, row) => sum + (pauseOf(row, fault)?.failed ?? 0), 0);
const etcdOf = (fault: Fault) => results.etcd.find((pause) => pause.fault === fault)?.longestMs;
const share = (count: number, of: number): string => `${((100 * count) / of).toFixed(2)} %`;

const maxLatencyTable = table(
  ['Maximum latency (ms)', ...faults],
  [
    ...pauseRows.map((row) => lineOf(row, (fault) => pauseOf(row, fault)?.longestMs)),
    ...(pauseRows.length > 0 ? [lineOf('failed requests', failedOf)] : []),
    ...(results.etcd.length > 0 ? [lineOf('etcd put (leader fails)', etcdOf)] : []),
  ],
);
const p99Table = table(
  ['p99 after 1 s (ms)', ...faults],
  pauseRows.map((row) => lineOf(row, (fault) => pauseOf(row, fault)?.p99Ms, 1)),
);
const hedgeTable = table(
  ['Scenario', 'Requests', 'Failed', 'Hedged by the SDK', 'Hedged by nodes'],
  results.storms.map(({ row, requests, failed, hedgedBySdk, hedgedByNodes }) => [
    row,
    `${requests}`,
    `${failed}`,
    share(hedgedBySdk, requests),
    share(hedgedByNodes, requests),
  ]),
);
console.log([...maxLatencyTable, ...p99Table, ...hedgeTable].join('\n\n'));
if (flags.page && maxLatencyTable.length > 0)
  await putInPage('failover', [machine, ...maxLatencyTable].join('\n\n'));
