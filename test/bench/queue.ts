// Measures the job queue in alternating runs with other builds, BullMQ and Graphile Worker.
// tools.md has the method. Progress goes to standard error, the table to standard output.

import { Option } from 'commander';
import { CONTENDER_NAMES, startContenders, type Choice } from './queue/contenders.js';
import { resultsText, type Result } from './queue/report.js';
import { ROWS } from './queue/rows.js';
import { byTurns } from './queue/turns.js';
import { benchCommand, namesAmong, positive, rowsOption, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { putInPage } from './speed/page.js';
import { interrupted, Processes } from './speed/processes.js';
import { tell } from './speed/turns.js';

interface Flags extends Choice {
  readonly folder: string;
  readonly rows: readonly string[];
  readonly rounds: number;
  readonly seconds: number;
  readonly page?: true;
}

const command = benchCommand('queue', 'Measures jobs per second, in turns with other queues.')
  .addOption(rowsOption(ROWS.map(({ name }) => name)))
  .option('--peers <folder>', 'in which `npm install bullmq ioredis graphile-worker` was run')
  .addOption(
    new Option(
      '--contenders <names>',
      `only some of ${CONTENDER_NAMES.join(', ')} (default: all with --peers, otherwise quorate)`,
    ).argParser(namesAmong('contender', CONTENDER_NAMES)),
  )
  .option('--beside <commits...>', 'also these commits, or folders that have a built checkout')
  .option('--rounds <n>', 'turns of each contender in each row', wholeFrom(1), 3)
  .option('--seconds <n>', 'of the timed part of a turn, roughly', positive, 1)
  .addOption(
    new Option('--page', 'put the table into test/bench/README.md').conflicts('contenders'),
  )
  .parse();
const flags = command.opts<Flags>();
if (flags.page && flags.peers === undefined) command.error('--page needs --peers.');

const processes = new Processes(flags.folder);
try {
  await Promise.race([measure(), processes.broken, interrupted()]);
} catch (error) {
  command.error(String(error));
}
process.exit();

async function measure(): Promise<void> {
  const contenders = await startContenders(processes, flags);
  const versions = Object.fromEntries(contenders.flatMap((each) => Object.entries(each.versions)));
  const heading = `${machineText(processes.folder, versions)} \`--rounds ${flags.rounds} --seconds ${flags.seconds}\`.`;
  const pace = { rounds: flags.rounds, turnMs: flags.seconds * 1_000 };
  const results: Result[] = [];
  for (const row of ROWS.filter(({ name }) => flags.rows.includes(name))) {
    const entrants = contenders.filter(({ kind }) => kind !== 'peer' || !row.isRegression);
    if (entrants.length === 0) tell(`${row.name} is left out, because it is only for Quorate`);
    else results.push(await byTurns(row, entrants, pace));
  }
  console.log(`${heading}\n\n${resultsText(results, contenders)}`);
  const published = results.filter(({ row }) => !row.isRegression);
  if (!flags.page || published.length === 0) return;
  const columns = contenders.filter(({ kind }) => kind !== 'beside');
  await putInPage('queue', `${heading}\n\n${resultsText(published, columns)}`);
}
