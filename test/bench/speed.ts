// Three nodes in alternating runs with three of etcd, and with Redis. README.md has the method.
// Progress goes to standard error, the table to standard output.

import { writeFileSync } from 'node:fs';
import { Option } from 'commander';
import { builtCheckout } from '../released/checkout.js';
import { EtcdCluster, etcdVersion, HOW_TO_GET_ETCD } from './speed/etcd.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { profileBoth } from './speed/profiles.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster, type QuorateOptions } from './speed/quorate.js';
import { HOW_TO_GET_REDIS, redisVersion, startRedis } from './speed/redis.js';
import { resultsChart, resultsText } from './speed/report.js';
import { createRowGroups, tableOf, type RowGroup } from './speed/rows.js';
import { slowSyncsScript } from './speed/slow-syncs.js';
import type { Store } from './speed/task.js';
import { byTurns, fill, tell, type Result } from './speed/turns.js';
import { compareWorkloads } from './workloads/compare.js';

interface Flags {
  readonly folder: string;
  readonly rows?: string;
  readonly keys: number;
  readonly nodes: number;
  readonly rounds: number;
  readonly seconds: number;
  readonly quick?: true;
  readonly alone?: true;
  readonly secure?: true;
  readonly beside?: string;
  readonly profile?: string;
  readonly json?: string;
  readonly page?: true;
}

const ROW_NAMES = createRowGroups(1).flatMap(({ rows }) => rows.map(({ name }) => name));
const QUICK = { keys: 10_000, rounds: 1, seconds: 0.3 };

const command = benchCommand(
  'speed',
  'Measures three nodes in alternating runs with etcd and Redis.',
)
  .option('--rows <names>', `only some of ${ROW_NAMES.join(', ')}, with commas between them`)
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
  .option(
    '--beside <commit>',
    'what a change costs: that commit in place of etcd and Redis, then the benchmark "workloads"',
  )
  .addOption(new Option('--secure', 'what TLS costs: with it, beside without').conflicts('beside'))
  .option('--profile <folder>', 'write CPU profiles of the client and of a node')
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
const names = flags.rows?.split(',') ?? ROW_NAMES;
for (const name of names) {
  if (!ROW_NAMES.includes(name)) command.error(`No row is called "${name}": ${ROW_NAMES.join()}`);
}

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
  const its = results.filter(({ row }) => tableOf(row) === table);
  if (its.length === 0) continue;
  const nodes = flags.nodes === 3 ? '' : `--nodes ${flags.nodes} `;
  const text = `${machine} \`${nodes}--rounds ${flags.rounds} --seconds ${flags.seconds}\`.\n\n${resultsText(its)}`;
  console.log(`${text}\n`);
  if (flags.page)
    await putInPage(table, text, table === 'speed' ? resultsChart(its, 'etcd') : undefined);
}
if (flags.beside !== undefined && flags.rows === undefined && !flags.quick && !process.exitCode) {
  const table = compareWorkloads(processes, { beside: [flags.beside] });
  console.log(`\n${await Promise.race([table, processes.broken, interrupted()])}`);
}
process.exit();

function interrupted(): Promise<never> {
  return new Promise((_, reject) => {
    for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) {
      process.on(signal, () => reject(new Error(`stopped by ${signal}`)));
    }
  });
}

async function measure(): Promise<void> {
  for (const stage of createRowGroups(flags.keys)) {
    const rows = stage.rows.filter(({ name }) => names.includes(name));
    if (rows.length === 0) continue;
    const data = { keys: stage.keys, valueBytes: stage.valueBytes, isJson: stage.isJson === true };
    const delayMs = rows[0]?.syncDelayMs;
    const disk =
      delayMs === undefined ? {} : { script: slowSyncsScript(processes.folder, delayMs) };
    const own = await startQuorate('Quorate', {
      ...disk,
      secure: flags.secure === true,
      profileFolder: flags.profile,
    });
    const entrants = [own, ...(await startOthers(stage, disk))].map((store) => ({ store, data }));
    await Promise.all(entrants.map((entrant) => fill(entrant)));
    for (const row of rows) {
      results.push(await byTurns(row, entrants, pace));
      if (flags.json !== undefined) writeFileSync(flags.json, JSON.stringify({ machine, results }));
      if (flags.profile === undefined) continue;
      // A turn of its own, since being profiled costs time.
      const work = () => own.run(row, data, pace.turnMs);
      tell((await profileBoth(row.name, flags.profile, own.pids[0] as number, work)).join('\n'));
    }
    await Promise.all(entrants.map(({ store }) => store.stop()));
  }
}

async function startOthers(
  { hasRedis, isQuorateOnly }: RowGroup,
  disk: Pick<QuorateOptions, 'script'>,
): Promise<Store[]> {
  if (flags.secure) return [await startQuorate('no TLS', disk)];
  if (checkout !== undefined) return [await startQuorate(`${flags.beside}`, { ...disk, checkout })];
  if (isQuorateOnly) return [];
  return [
    ...(etcd === undefined ? [] : [await EtcdCluster.start(processes, disk)]),
    ...(redis === undefined || !hasRedis ? [] : [await startRedis(processes)]),
  ];
}

async function startQuorate(name: string, options: Partial<QuorateOptions>): Promise<Store> {
  const folder = `${name === 'Quorate' ? 'own' : 'other'}-${results.length}`;
  return quorateStore(
    name,
    await QuorateCluster.start(processes, folder, { size: flags.nodes, ...options }),
  );
}
