// Measures three nodes in alternating runs with etcd and Redis. tools.md has the method.
// Progress goes to standard error, the table to standard output.

import { randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { Option } from 'commander';
import { builtCheckout } from '../released/checkout.js';
import { EtcdCluster, etcdVersion, HOW_TO_GET_ETCD } from './speed/etcd.js';
import { benchCommand, positive, rowsOption, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { putInPage } from './speed/page.js';
import { untilQuiet } from './speed/measured.js';
import { interrupted, Processes } from './speed/processes.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster, type QuorateOptions } from './speed/quorate.js';
import { HOW_TO_GET_REDIS, redisVersion, startRedis } from './speed/redis.js';
import { resultsChart, resultsText } from './speed/report.js';
import { createRowGroups, tableOf, type RowGroup } from './speed/rows.js';
import { slowSyncsScript } from './speed/slow-syncs.js';
import type { Data, Store } from './speed/task.js';
import { byTurns, fill, tell, type Result } from './speed/turns.js';

interface Flags {
  readonly folder: string;
  readonly rows: readonly string[];
  readonly keys: number;
  readonly nodes: number;
  readonly rounds: number;
  readonly seconds: number;
  readonly quick?: true;
  readonly alone?: true;
  readonly secure?: true;
  readonly beside?: string;
  readonly json?: string;
  readonly page?: true;
}

type Disk = Pick<QuorateOptions, 'script'>;

const ROW_NAMES = createRowGroups(1).flatMap(({ rows }) => rows.map(({ name }) => name));
const QUICK = { keys: 10_000, rounds: 1, seconds: 0.3 };

const command = benchCommand(
  'speed',
  'Measures three nodes in alternating runs with etcd and Redis. test/bench/tools.md lists the other benchmarks, such as cost.',
)
  .addOption(rowsOption(ROW_NAMES))
  .option('--keys <n>', 'how many the stores hold', wholeFrom(1_000), 1_000_000)
  .addOption(
    new Option('--nodes <n>', 'of Quorate; more than 3 leave out etcd and Redis')
      .argParser(wholeFrom(3))
      .default(3)
      .conflicts('page'),
  )
  .option('--rounds <n>', 'turns of each store in each row', wholeFrom(1), 3)
  .option('--seconds <n>', 'of a turn; those of puts are up to 9 times as long', positive, 1.5)
  .addOption(new Option('--quick', 'shows whether it works, not how fast it is').implies(QUICK))
  .option('--alone', 'without etcd and Redis')
  .option('--beside <commit>', 'that commit in place of etcd and Redis, on a copy of the same data')
  .addOption(new Option('--secure', 'what TLS costs: with it, beside without').conflicts('beside'))
  .option('--json <file>', 'write the figures there after each row')
  .addOption(
    new Option('--page', 'put the tables and the chart into test/bench/README.md').conflicts([
      'quick',
      'alone',
      'beside',
      'secure',
    ]),
  )
  .parse();
const flags = command.opts<Flags>();

const checkout = flags.beside === undefined ? undefined : builtCheckout(flags.beside);
const hasRivals = !flags.alone && !flags.secure && checkout === undefined && flags.nodes === 3;
const [etcd, redis] = hasRivals ? [etcdVersion(), redisVersion()] : [];
if (hasRivals && etcd === undefined) tell(HOW_TO_GET_ETCD);
if (hasRivals && redis === undefined) tell(HOW_TO_GET_REDIS);

const processes = new Processes(flags.folder);
const pace = { rounds: flags.rounds, turnMs: flags.seconds * 1_000 };
const machine = machineText(processes.folder, { etcd, Redis: redis });
const results: Result[] = [];
try {
  await Promise.race([measure(), processes.broken, interrupted()]);
} catch (error) {
  tell(`${String(error)}\nThe table has the rows that were done before that.`);
  process.exitCode = 1;
}
for (const table of ['speed', 'transactions'] as const) {
  const tableResults = results.filter(({ row }) => tableOf(row) === table);
  if (tableResults.length === 0) continue;
  const nodes = flags.nodes === 3 ? '' : `--nodes ${flags.nodes} `;
  const text = `${machine} \`${nodes}--rounds ${flags.rounds} --seconds ${flags.seconds}\`.\n\n${resultsText(tableResults)}`;
  console.log(`${text}\n`);
  if (flags.page)
    await putInPage(
      table,
      text,
      table === 'speed' ? resultsChart(tableResults, 'etcd') : undefined,
    );
}
process.exit();

async function measure(): Promise<void> {
  for (const group of createRowGroups(flags.keys)) {
    const rows = group.rows.filter(({ name }) => flags.rows.includes(name));
    if (rows.length === 0) continue;
    const data = { keys: group.keys, valueBytes: group.valueBytes, isJson: group.isJson === true };
    const delayMs = rows[0]?.syncDelayMs;
    const disk =
      delayMs === undefined ? {} : { script: slowSyncsScript(processes.folder, delayMs) };
    const stores = await (checkout === undefined
      ? startFilled(data, disk, group)
      : startCopies(data, disk, checkout));
    const entrants = stores.map((store) => ({ store, data }));
    for (const row of rows) {
      results.push(await byTurns(row, entrants, pace));
      if (flags.json !== undefined) writeFileSync(flags.json, JSON.stringify({ machine, results }));
    }
    await Promise.all(stores.map((store) => store.stop()));
  }
}

/** Starts this build and the stores to compare it with, and fills each. */
async function startFilled(
  data: Data,
  disk: Disk,
  { hasRedis, isQuorateOnly }: RowGroup,
): Promise<Store[]> {
  const secure = flags.secure === true;
  const stores = [quorateStore('Quorate', await startQuorate({ ...disk, secure }))];
  if (secure) stores.push(quorateStore('no TLS', await startQuorate(disk)));
  if (etcd !== undefined && !isQuorateOnly) stores.push(await EtcdCluster.start(processes, disk));
  if (redis !== undefined && hasRedis) stores.push(await startRedis(processes));
  await Promise.all(stores.map((store) => fill({ store, data })));
  return stores;
}

/**
 * Starts both builds on copies of one set of folders. Timing decides how many tables a fill leaves
 * in LevelDB's level 0, so gets from two fills of the same keys can differ by a tenth.
 */
async function startCopies(data: Data, disk: Disk, other: string): Promise<Store[]> {
  // The other build writes the folders, because it is usually the older one.
  const original = await startQuorate({ checkout: other });
  await fill({ store: quorateStore(`${flags.beside}`, original), data });
  await original.stop('SIGTERM');
  const copy = { ...disk, copyOf: original.folder };
  const stores = [
    quorateStore('Quorate', await startQuorate(copy)),
    quorateStore(`${flags.beside}`, await startQuorate({ ...copy, checkout: other })),
  ];
  // The nodes first load their key indexes.
  await untilQuiet(processes.pids);
  return stores;
}

function startQuorate(options: Partial<QuorateOptions>): Promise<QuorateCluster> {
  return QuorateCluster.start(processes, randomUUID(), { size: flags.nodes, ...options });
}
