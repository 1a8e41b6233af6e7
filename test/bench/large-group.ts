// What it costs if all keys are in one key group, and thus in one partition with one Merkle tree.

import { formatCount } from '../../cli/output/format.js';
import { eventually } from '../support/eventually.js';
import { kvctl, kvctlOk } from '../support/kvctl.js';
import { putAll, runCallers } from './speed/callers.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { PeakMemory, untilQuiet } from './speed/measured.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { operationOf, TIMEOUT_MS } from './speed/quorate-store.js';
import { QuorateCluster } from './speed/quorate.js';
import { VALUE_BYTES } from './speed/rows.js';
import { tell } from './speed/turns.js';

const CALLERS = 64;
const MISSED_WRITES = 1_000;
const REPAIRED_WITHIN_MS = 3_600_000;
const NO_HINTS = { NODE_OPTIONS: `--import ${new URL('speed/no-hints.js', import.meta.url).href}` };

const flags = benchCommand('large-group', 'Compares one key group with as many ungrouped keys.')
  .option('--keys <n>', 'of each cluster', wholeFrom(MISSED_WRITES), 1_000_000)
  .option('--seconds <n>', 'of the gets, and of the short scans', positive, 5)
  .option('--page', 'put the table into test/bench/scale.md')
  .parse()
  .opts<{ folder: string; keys: number; seconds: number; page?: true }>();
const data = { keys: flags.keys, valueBytes: VALUE_BYTES };
const rows = new Map<string, string[]>();

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
const machine = machineText(processes.folder);
for (const prefix of ['{all}', '(all)']) await Promise.race([measure(prefix), processes.broken]);
const table = markdownTable(
  [`${formatCount(flags.keys)} keys`, 'One group', 'No group'],
  [...rows].map(([title, figures]) => [title, ...figures]),
);
const text = `${machine}\n\n${table}`;
console.log(text);
if (flags.page) await putInPage('large-group', text);
process.exit();

async function measure(prefix: string): Promise<void> {
  const cluster = await QuorateCluster.start(processes, prefix, {
    size: 3,
    keyGroups: true,
    env: NO_HINTS,
  });
  const kv = cluster.kv.namespace(`${prefix}/`).with({ timeoutMs: TIMEOUT_MS });
  const areEqual = async (): Promise<boolean> =>
    (await kvctl('repair', cluster)).code === 0 && (await kvctl('verify', cluster)).code === 0;
  const memory = new PeakMemory(cluster.pids);
  await time('Load', () =>
    putAll(data, 0, (key, value) => kv.put(key, value, { consistency: 'ALL' })),
  );
  await untilQuiet(cluster.pids);
  for (const operation of ['get', 'scan'] as const) {
    const operate = operationOf(kv, { operation }, data);
    const seen = await runCallers(CALLERS, flags.seconds * 1_000, operate);
    if (seen.errors > 0) throw new Error(seen.firstError);
    const title = operation === 'get' ? 'Gets' : 'Scans of 100 keys';
    report(`${title} per second`, formatCount((1_000 * seen.operations) / seen.durationMs));
  }
  await time('Count', async () => checkKeys(await kv.count('')));

  await cluster.kill(2);
  await putAll({ ...data, keys: MISSED_WRITES }, 0, (key, value) => kv.put(key, value));
  await cluster.restart(2, 'SIGKILL');
  await time(`Repair of ${formatCount(MISSED_WRITES)} missed writes`, () =>
    eventually('the replicas are equal', areEqual, REPAIRED_WITHIN_MS),
  );
  await time('`kvctl verify --deep`', () => kvctlOk('verify --deep', cluster));

  const { keys, seconds } = await cluster.rebuild(2);
  checkKeys(keys);
  report('Rebuild of a node (s)', seconds.toFixed(1));
  memory.stop();
  report('Most memory of a node (MB)', formatCount(memory.bytes / 1e6));
  await cluster.stop();
}

function checkKeys(found: number): void {
  if (found < flags.keys) throw new Error(`only ${found} of ${flags.keys} keys are there`);
}

async function time(title: string, work: () => Promise<unknown>): Promise<void> {
  const beganMs = performance.now();
  await work();
  report(`${title} (s)`, ((performance.now() - beganMs) / 1_000).toFixed(1));
}

function report(title: string, figure: string): void {
  rows.set(title, [...(rows.get(title) ?? []), figure]);
  tell(`${title}: ${figure}`);
}
