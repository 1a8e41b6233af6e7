// The CPU time of one operation, in clusters of several sizes. A node computes on one core, so the
// main thread of the busiest node bounds the rate of a cluster whose nodes have machines of their own.

import { formatCount } from '../../cli/output/durations.js';
import { benchCommand, positive } from './speed/flags.js';
import { mainThreadSecondsOf } from './speed/kernel-counts.js';
import { cpuOf } from './speed/measured.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster } from './speed/quorate.js';
import { FEW_KEYS, GET, MANY_MIX, PUT, VALUE_BYTES, type Row } from './speed/rows.js';
import type { Store } from './speed/task.js';
import { fill, tell } from './speed/turns.js';

const flags = benchCommand(
  'nodes',
  'Measures the CPU time of an operation by the size of the cluster.',
)
  .option('--sizes <numbers>', 'how many nodes, with commas between them', '3,5,9')
  .option(
    '--seconds <n>',
    'of each measurement; its warm-up is as long for every two nodes',
    positive,
    4,
  )
  .option('--page', 'put the table into test/bench/README.md')
  .parse()
  .opts<{ folder: string; sizes: string; seconds: number; page?: true }>();

const DATA = { keys: FEW_KEYS, valueBytes: VALUE_BYTES };
const LINEAR_PUT: Row = {
  ...MANY_MIX,
  work: '`LINEARIZABLE` put',
  level: 'LINEARIZABLE',
  operation: 'put',
};
const ROWS = [PUT, GET, MANY_MIX, LINEAR_PUT];

const processes = new Processes(flags.folder);
const sizes = flags.sizes.split(',').map(Number);
const lines = ROWS.map(({ work, connections, inFlight }) => [
  work,
  `${connections}`,
  `${inFlight}`,
]);
for (const size of sizes) {
  const store = quorateStore(
    `${size} nodes`,
    await QuorateCluster.start(processes, `${size}`, { size }),
  );
  await fill({ store, data: DATA });
  for (const [at, row] of ROWS.entries()) lines[at]?.push(await costOf(store, row));
  await store.stop();
}
const titles = ['work', 'connections', 'in flight', ...sizes.map((size) => `${size} nodes`)];
const table = markdownTable(titles, lines);
console.log(table);
if (flags.page) await putInPage('nodes', table);
process.exit();

/** In µs: the busiest main thread, and all threads of all nodes. */
async function costOf(store: Store, row: Row): Promise<string> {
  const { pids } = store;
  const read = () => Promise.all([cpuOf(pids), ...pids.map(mainThreadSecondsOf)]);
  // Each node compiles its own code, and all share the cores.
  await store.run(row, DATA, (flags.seconds * 1_000 * pids.length) / 2);
  const before = await read();
  const { operations, durationMs, firstError } = await store.run(row, DATA, flags.seconds * 1_000);
  if (firstError !== undefined) throw new Error(firstError);
  const [all = 0, ...mains] = (await read()).map(
    (now, at) => ((now - (before[at] ?? 0)) * 1e6) / operations,
  );
  const cost = `${formatCount(Math.max(...mains))} of ${formatCount(all)}`;
  tell(
    `${store.name}, ${row.work}: ${formatCount((operations * 1_000) / durationMs)} a second, ${cost} µs`,
  );
  return cost;
}
