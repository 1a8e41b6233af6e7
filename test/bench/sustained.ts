// Overwrites, deletes and expiry at full speed. The rate falls after the first minutes, when the
// nodes begin to remove deleted and expired keys.

import { formatCount } from '../../cli/output/format.js';
import { keyOf, runCallers } from './speed/callers.js';
import { below, someValue } from './speed/draws.js';
import { benchCommand, positive, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { sum } from './speed/measured.js';
import { Processes } from './speed/processes.js';
import { quorateStore } from './speed/quorate-store.js';
import { QuorateCluster } from './speed/quorate.js';
import { PUT, VALUE_BYTES } from './speed/rows.js';
import { fill, tell } from './speed/turns.js';

const TTL_MS = 10_000;
/** A key is deleted this many operations after it was put. */
const DELETE_AFTER_OPERATIONS = 80_000;
const PARTS = 10;

const flags = benchCommand('sustained', 'Measures the write rate that three nodes can keep up.')
  .option('--minutes <n>', 'how long', positive, 10)
  .option('--keys <n>', 'that are overwritten', wholeFrom(1_000), 1_000_000)
  .parse()
  .opts<{ folder: string; minutes: number; keys: number }>();

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
console.log(machineText(processes.folder));
const cluster = await QuorateCluster.start(processes, 'nodes', { size: 3 });
let operations = 0;
await Promise.race([measure(), processes.broken]);
await cluster.stop();

async function measure(): Promise<void> {
  const data = { keys: flags.keys, valueBytes: VALUE_BYTES };
  await fill({ store: quorateStore('Quorate', cluster), data });
  const rates: number[] = [];
  for (let part = 1; part <= PARTS; part++) {
    const seen = await runCallers(PUT.inFlight, (flags.minutes * 60_000) / PARTS, operate);
    const rate = (seen.operations * 1_000) / seen.durationMs;
    rates.push(rate);
    console.log(`${part} of ${PARTS}: ${formatCount(rate)} ops/s, ${seen.errors} failed`);
    if (seen.firstError !== undefined) tell(seen.firstError);
  }
  const secondHalf = rates.slice(PARTS / 2);
  console.log(
    `Sustained in the second half: ${formatCount(sum(secondHalf) / secondHalf.length)} ops/s`,
  );
}

/** Of eight operations, five overwrite, one puts a key that expires, one a new key, one deletes. */
function operate(): Promise<unknown> {
  const { kv } = cluster;
  const number = operations++;
  const value = someValue(VALUE_BYTES);
  if (number % 8 === 0) return kv.put(`expiring/${keyOf(number)}`, value, { ttlMs: TTL_MS });
  if (number % 8 === 1) return kv.put(`passing/${keyOf(number)}`, value);
  if (number % 8 === 2) return kv.delete(`passing/${keyOf(number - 1 - DELETE_AFTER_OPERATIONS)}`);
  return kv.put(keyOf(below(flags.keys)), value);
}
