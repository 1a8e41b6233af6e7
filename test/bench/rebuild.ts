// How long a node that has lost its disk takes to serve again, with and without cells.

import { formatCount } from '../../cli/output/format.js';
import { benchCommand, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster } from './speed/quorate.js';
import { VALUE_BYTES } from './speed/rows.js';
import { inOrderOf } from './speed/turns.js';

const flags = benchCommand(
  'rebuild',
  'Rebuilds nodes of two idle clusters, of which one has cells.',
)
  .option('--cells <n>', 'each cluster has three times as many nodes', wholeFrom(2), 3)
  .option('--keys <n>', 'of each cluster', wholeFrom(1_000), 300_000)
  .option('--rounds <n>', 'rebuilds in each cluster', wholeFrom(1), 3)
  .option('--page', 'put the table into test/bench/scale.md')
  .parse()
  .opts<{ folder: string; cells: number; keys: number; rounds: number; page?: true }>();
const size = 3 * flags.cells;

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
const machine = machineText(processes.folder);
const table = markdownTable(
  ['Placement', 'Keys of the node', 'Time (s)', 'Keys per second'],
  await Promise.race([measure(), processes.broken]),
);
const text = `${machine} ${size} nodes.\n\n${table}`;
console.log(text);
if (flags.page) await putInPage('rebuild', text);
process.exit();

async function measure(): Promise<string[][]> {
  const lanes: { name: string; cluster: QuorateCluster; lines: string[][] }[] = [];
  for (const name of ['default', 'cells']) {
    const cluster = await QuorateCluster.start(processes, name, { size, cells: name === 'cells' });
    await quorateStore(name, cluster).load({ keys: flags.keys, valueBytes: VALUE_BYTES }, 0);
    lanes.push({ name, cluster, lines: [] });
  }
  for (let round = 0; round < flags.rounds; round++) {
    for (const { name, cluster, lines } of inOrderOf(round, lanes)) {
      const { keys, seconds } = await cluster.rebuild((3 * round) % size);
      lines.push([name, formatCount(keys), seconds.toFixed(1), formatCount(keys / seconds)]);
    }
  }
  return lanes.flatMap(({ lines }) => lines);
}
