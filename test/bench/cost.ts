// What one operation costs three nodes and the SDK. tools.md has the method.
// Progress goes to standard error, the tables to standard output.

import { readFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import { Option } from 'commander';
import { formatCount } from '../../cli/output/format.js';
import { checkoutOf } from '../released/checkout.js';
import { ROOT } from '../support/paths.js';
import { measureCpu } from './cost/cpu-time.js';
import { buildReplayLibrary, replay, type Cost } from './cost/replay.js';
import { COST_ROWS } from './cost/rows.js';
import { benchCommand, rowsOption, wholeFrom } from './speed/flags.js';
import { sum } from './speed/measured.js';
import { markdownTable } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { tell } from './speed/turns.js';

/** A row that takes more instructions than this, relative to the other build, needs a reason. */
const MAX_RATIO = 1.03;
const DEFAULT_LISTED_FUNCTIONS = 10;
/** Each run has new processes, because two clusters of one build can differ by a tenth. */
const CPU_RUNS = 5;
const RELEASE_NOTES = 'cluster/docs/releases.md';
const COLUMNS = {
  instructions: 'Instructions',
  syncs: 'Syncs',
  jobs: 'Pool jobs',
  writes: 'Socket writes',
  heapBytes: 'Bytes allocated',
} as const;

const command = benchCommand('cost', 'Counts what one operation costs three nodes and the SDK.')
  .addOption(rowsOption(Object.keys(COST_ROWS)))
  .option(
    '--beside <commit>',
    'compare with that commit, or with a folder that has a built checkout',
  )
  .option('--functions <n>', 'list the dearest functions, or those that changed most', wholeFrom(1))
  .option('--seed <n>', 'of the keys, the values and the random numbers', wholeFrom(1), 1)
  .addOption(
    new Option(
      '--cpu',
      'measure the CPU time of real clusters instead; needs an idle machine',
    ).conflicts(['functions', 'seed']),
  )
  .parse();
const flags = command.opts<{
  folder: string;
  rows: string[];
  beside?: string;
  functions?: number;
  seed: number;
  cpu?: true;
}>();
if (!flags.cpu && Number.parseInt(process.versions.node) < 24)
  command.error(`Counting needs Node.js 24 or later, and this is ${process.version}.`);

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
try {
  const checkouts = [ROOT, ...(flags.beside === undefined ? [] : [checkoutOf(flags.beside)])];
  await Promise.race([(flags.cpu ? compareCpu : compareCounts)(checkouts), processes.broken]);
} catch (error) {
  command.error(String(error));
}
process.exit();

async function compareCounts(checkouts: readonly string[]): Promise<void> {
  const library = buildReplayLibrary(processes.folder);
  const rows = flags.rows.map((name) => ({ name, costs: [] as Cost[] }));
  const runs = rows.flatMap((row) => checkouts.map((checkout, at) => ({ ...row, checkout, at })));
  const waiting = runs.entries();
  const work = async (): Promise<void> => {
    for (const [index, { name, costs, checkout, at }] of waiting) {
      tell(
        `run ${index + 1} of ${runs.length}: ${name} on ${at === 0 ? 'this build' : flags.beside}`,
      );
      costs[at] = await replay(processes, library, { checkout, name, seed: flags.seed });
    }
  };
  await Promise.all(Array.from({ length: availableParallelism() }, work));

  const results = rows.map(({ name, costs: [own, other] }) => ({ name, own: own as Cost, other }));
  const columns = Object.keys(COLUMNS) as (keyof typeof COLUMNS)[];
  const lines = results.map(({ name, own, other }) => [
    name,
    ...columns.map((column) => formatCell(own[column], other?.[column])),
  ]);
  console.log(markdownTable(['Row', ...Object.values(COLUMNS)], lines));
  for (const { name, own, other } of results) {
    const hasRegressed = other !== undefined && own.instructions > MAX_RATIO * other.instructions;
    if (hasRegressed || flags.functions) console.log(`\n${listFunctions(name, own, other)}`);
    if (!hasRegressed) continue;
    const isExplained = ownReleaseNotes().includes(`\`${name}\``);
    const advice = isExplained
      ? `${RELEASE_NOTES} says why.`
      : `Fix that, or name \`${name}\` and the reason in this version's section of ${RELEASE_NOTES}.`;
    tell(`${name} takes over 3% more instructions than in ${flags.beside}. ${advice}`);
    if (!isExplained) process.exitCode = 1;
  }
}

async function compareCpu(checkouts: readonly string[]): Promise<void> {
  const lines: string[][] = [];
  for (const name of flags.rows) {
    const runs: number[][] = [];
    const cells: string[] = [];
    for (let run = 1; run <= CPU_RUNS; run++) {
      const micros = await measureCpu(processes, name, checkouts);
      runs.push(micros);
      cells.push(formatCell(micros[0] as number, micros[1]));
      tell(`${name}, run ${run} of ${CPU_RUNS}: ${cells.at(-1)}`);
    }
    const means = checkouts.map((_, at) => sum(runs.map((run) => run[at] as number)) / CPU_RUNS);
    lines.push([name, formatCell(means[0] as number, means[1]), cells.join(', ')]);
  }
  console.log(markdownTable(['Row', 'CPU time (µs)', 'In each run'], lines));
}

function listFunctions(name: string, own: Cost, other: Cost | undefined): string {
  const costs = new Map(own.byFunction);
  for (const [owner, instructions] of other?.byFunction ?? [])
    costs.set(owner, (costs.get(owner) ?? 0) - instructions);
  const { instructions: total } = other ?? own;
  const lines = [...costs]
    .sort(([, a], [, b]) => Math.abs(b) - Math.abs(a))
    .slice(0, flags.functions ?? DEFAULT_LISTED_FUNCTIONS)
    .map(([owner, instructions]) => [
      formatCount(instructions),
      `${((100 * instructions) / total).toFixed(2)}%`,
      owner,
    ]);
  return markdownTable([other ? 'Change' : 'Instructions', `Of ${name}`, 'Function'], lines);
}

/** Returns the figure, and how much it differs from that of the other build. */
function formatCell(own: number, other: number | undefined): string {
  const figure = own < 100 ? own.toFixed(2) : formatCount(own);
  if (other === undefined || own === other) return figure;
  if (other === 0) return `${figure} (was 0)`;
  return `${figure} (${own > other ? '+' : ''}${(100 * (own / other - 1)).toFixed(1)}%)`;
}

/** Returns only this version's section, so that an earlier note cannot excuse a regression. */
function ownReleaseNotes(): string {
  const { version } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as {
    version: string;
  };
  const sections = readFileSync(join(ROOT, RELEASE_NOTES), 'utf8').split('\n## ');
  return sections.find((section) => section.split(/\s/)[0] === version) ?? '';
}
