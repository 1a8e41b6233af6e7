// A mixed load at a fixed rate, for hours. The live data is bounded, so whatever keeps growing in a
// node is a defect. tools.md describes the load and the checks.

import { existsSync, renameSync } from 'node:fs';
import { parseSetting } from '../../src/node/settings.js';
import { chartOf, rowOf, summaryOf, TITLE } from './soak/report.js';
import { MAX_IN_FLIGHT, soak } from './soak/run.js';
import { appendLine, createSamplesFile, readRun } from './soak/samples.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

const command = benchCommand('soak', 'Shows whether memory, disk use and latency level off.')
  .option('--minutes <n>', 'how long', positive, 120)
  .option('--rate <n>', 'operations per second', positive, 500)
  .option(
    '--keys <n>',
    'that are overwritten; the default fills the index',
    wholeFrom(2 * MAX_IN_FLIGHT),
    600_000,
  )
  .option('--memory <size>', 'the budget of each node', '256MiB')
  .option('--samples <file>', 'a new file for the samples (default: .quorate/soak-TIME.jsonl)')
  .option('--from <file>', 'report on these samples instead of running')
  .option('--page', 'put the chart and the summary into test/bench/scale.md');
const flags = command.parse().opts<{
  folder: string;
  minutes: number;
  rate: number;
  keys: number;
  memory: string;
  samples?: string;
  from?: string;
  page?: true;
}>();

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const path = flags.from ?? flags.samples ?? `.quorate/soak-${Date.now()}.jsonl`;
if (flags.from === undefined) await measure();
const run = readRun(path);
const summary = summaryOf(run);
console.log(summary);
if (flags.page) await putInPage('soak', `![${TITLE}](soak.svg)\n\n${summary}`, chartOf(run));
process.exit(run.problems?.length === 0 ? 0 : 1);

async function measure(): Promise<void> {
  if (existsSync(path)) command.error(`${path} exists. Name a new file, or read it with --from.`);
  const { minutes, rate, keys, memory } = flags;
  const memoryMiB = parseSetting('memory', memory, '--memory') / 2 ** 20;
  const processes = new Processes(flags.folder);
  const settings = { machine: machineText(processes.folder), minutes, rate, keys, memoryMiB };
  createSamplesFile(path, settings);
  console.error(`The samples go to ${path}.`);

  const env = { QUORATE_MEMORY: memory };
  const cluster = await QuorateCluster.start(processes, 'nodes', { size: 3, env });
  const running = soak(processes, cluster, settings, (sample) => {
    appendLine(path, { sample });
    console.log(rowOf(sample));
  });
  const problems = await Promise.race([running, processes.broken]).catch((error: unknown) => {
    console.error(error);
    return [String(error)];
  });
  await cluster.stop();
  appendLine(path, { problems });
  process.stderr.write(cluster.log);
  if (problems.length === 0) return;
  renameSync(cluster.folder, `${processes.folder}-failed`);
  console.error(`The data and the backups are kept in ${processes.folder}-failed.`);
}
