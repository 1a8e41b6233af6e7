// What many keys cost: puts and gets in alternating runs with a cluster of 10,000 keys, the memory
// of a node, and how soon a node serves again.

import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { formatCount } from '../../cli/output/format.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { PeakMemory, untilQuiet } from './speed/measured.js';
import { Processes } from './speed/processes.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster } from './speed/quorate.js';
import { resultsText } from './speed/report.js';
import { FEW_KEYS, GET, PUT, VALUE_BYTES } from './speed/rows.js';
import { byTurns, fill } from './speed/turns.js';

const command = benchCommand('size', 'Measures a large store in alternating runs with a small one.')
  .option('--keys <n>', 'of the large store', wholeFrom(1_000), 10_000_000)
  .option('--keep <folder>', 'keep the large store there; a later run goes on with what it holds')
  .option('--fill-only', 'measure nothing, so the machine need not be idle')
  .option('--rounds <n>', 'turns of each store, and restarts of each kind', wholeFrom(1), 2)
  .option('--seconds <n>', 'of a turn of gets; one of puts is 9 times as long', positive, 3)
  .parse();
const flags = command.opts<{
  folder: string;
  keys: number;
  keep?: string;
  fillOnly?: true;
  rounds: number;
  seconds: number;
}>();
const pace = { rounds: flags.rounds, turnMs: flags.seconds * 1_000 };

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
const countFile = join(flags.keep ?? processes.folder, 'keys');
const present = existsSync(countFile) ? Number(readFileSync(countFile, 'utf8')) : 0;
if (present > flags.keys) command.error(`${flags.keep} holds more than --keys: ${present}`);
const machine = machineText(processes.folder);
const cluster = await QuorateCluster.start(processes, 'large', { size: 3, keptIn: flags.keep });
await Promise.race([measure(), processes.broken]);
await cluster.stop();

async function measure(): Promise<void> {
  const memory = new PeakMemory(cluster.pids);
  const large = entrant('Quorate', cluster, flags.keys);
  // Nodes that have started on their old data first fill their indexes.
  await untilQuiet(cluster.pids);
  await fill(large, present, (keys) => writeFileSync(countFile, `${keys}`));
  if (flags.fillOnly) return memory.stop();
  const few = await QuorateCluster.start(processes, 'small', { size: 3 });
  const small = entrant(`${formatCount(FEW_KEYS)} keys`, few, FEW_KEYS);
  await fill(small);
  const results = [
    await byTurns(PUT, [large, small], pace),
    await byTurns(GET, [large, small], pace),
  ];
  memory.stop();
  await few.stop();
  console.log(`${machine}\n\n${resultsText(results)}\n`);
  console.log(`Most memory of a node (RssAnon): ${formatCount(memory.bytes / 1e6)} MB`);
  for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
    const seconds: string[] = [];
    for (let round = 0; round < pace.rounds; round++) {
      // Puts leave a log that the start must replay. The nodes are restarted one by one.
      await large.store.run(PUT, large.data, pace.turnMs);
      seconds.push(((await cluster.restart(round % 3, signal)) / 1_000).toFixed(2));
      await untilQuiet(cluster.pids);
    }
    console.log(`From a start until it serves, after ${signal}: ${seconds.join(', ')} s`);
  }
}

function entrant(name: string, nodes: QuorateCluster, keys: number) {
  return { store: quorateStore(name, nodes), data: { keys, valueBytes: VALUE_BYTES } };
}
