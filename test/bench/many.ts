// A large cluster of real processes: what its nodes take when idle, and what clients notice while
// one of them is removed.

import { setTimeout as sleep } from 'node:timers/promises';
import { ChangeClient } from '../../cli/admin/change-client.js';
import { formatBytes, formatCount, formatDuration } from '../../cli/output/format.js';
import { keyOf, mustExist, putAll, runCallers } from './speed/callers.js';
import { below, someValue } from './speed/draws.js';
import { benchCommand, positive } from './speed/flags.js';
import { anonBytesOf } from './speed/kernel-counts.js';
import { cpuOf } from './speed/measured.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';
import { FEW_KEYS, VALUE_BYTES } from './speed/rows.js';

const CALLERS = 8;
const PERIOD_MS = 10_000;

const { folder, size } = benchCommand('many', 'Runs many nodes, and removes one under load.')
  .option('--size <n>', 'how many nodes', positive, 30)
  .parse()
  .opts<{ folder: string; size: number }>();

const cluster = await QuorateCluster.start(new Processes(folder), 'many', { size });
console.log(`${size} nodes serve after ${formatDuration(performance.now())}`);
const { kv, pids, endpoints } = cluster;
const patient = kv.with({ timeoutMs: 60_000 });
await putAll({ keys: FEW_KEYS, valueBytes: VALUE_BYTES }, 0, (key, value) =>
  patient.put(key, value),
);

await sleep(PERIOD_MS);
const before = await cpuOf(pids);
await sleep(PERIOD_MS);
const percent = ((await cpuOf(pids)) - before) / size / (PERIOD_MS / 100_000);
const bytes = Math.max(...(await Promise.all(pids.map(anonBytesOf))));
console.log(`idle: ${percent.toFixed(1)} % of a core for each node, at most ${formatBytes(bytes)}`);

await measureLoad('before');
const beganMs = performance.now();
const state = { isOver: false };
const changing = new ChangeClient({ endpoints, timeoutMs: PERIOD_MS, identity: undefined })
  .execute({ kind: 'remove', id: `n${size}`, absent: [] })
  .then(() => console.log(`removed after ${formatDuration(performance.now() - beganMs)}`))
  .finally(() => (state.isOver = true));
while (!state.isOver) await measureLoad('during');
await changing;
await measureLoad('after');
console.log(`${formatCount(await patient.count(''))} of ${formatCount(FEW_KEYS)} keys are there`);
process.exit();

async function measureLoad(name: string): Promise<void> {
  const { operations, durationMs, errors, firstError, p99Ms } = await runCallers(
    CALLERS,
    PERIOD_MS,
    () => {
      const key = keyOf(below(FEW_KEYS));
      return below(2) === 0 ? kv.put(key, someValue(VALUE_BYTES)) : kv.get(key).then(mustExist);
    },
  );
  const rate = formatCount((operations * 1_000) / durationMs);
  console.log(`${name}: ${rate} per second, p99 ${p99Ms} ms, ${errors} failed ${firstError ?? ''}`);
}
