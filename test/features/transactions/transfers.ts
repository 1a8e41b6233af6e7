// The simulation's workload of transactions, and its check that none is left unfinished.

import type { Kv } from '../../../src/client/api/types/kv.js';
import { hasIntent, isTombstone } from '../../../src/core/records/record.js';
import { isDecisionKey } from '../../../src/core/transactions/decision.js';
import { ALL_RECORDS, ALL_STAGES, userKeyOf } from '../../../src/replica/store/layout.js';
import type { Stream } from '../../sim/world/seed.js';
import type { World } from '../../sim/world/world.js';
import { broken } from './laws.js';
import { PAIRED, type RecordedTransactions } from './recorded-transactions.js';

// With key groups, most transactions stay within a group, and some do not.
const LINEAR_KEYS = [PAIRED, 'lin/{t}1', 'lin/{t}2'];
/** The keys that take plain writes too. */
const MIXED_KEYS = ['mix/{t}3', 'mix/t4'];
export const TRANSFER_KEYS = [...LINEAR_KEYS, ...MIXED_KEYS];
/** The keys of transactions with callbacks, whose values have another format. */
export const CALLBACK_KEYS = ['lin/{c}0', 'lin/{c}1', 'lin/c2'];
const SETTLED_WITHIN_MS = 5_000;

/**
 * Makes one random request: a transaction over two to five keys, or a read or write that may
 * conflict with one. With `withPlain`, plain writes and their keys are included.
 */
export async function transfer(
  log: RecordedTransactions,
  kv: Kv<string>,
  stream: Stream,
  withPlain: boolean,
): Promise<void> {
  if (stream.chance(0.2)) return runCallbacks(log, kv, stream);
  const keys = stream
    .shuffled(withPlain ? TRANSFER_KEYS : LINEAR_KEYS)
    .slice(0, stream.pick([2, 2, 3, 5]));
  if (withPlain && stream.chance(0.3))
    return log.put(kv, stream.pick(MIXED_KEYS), stream.pick(['ONE', 'QUORUM']));
  const choice = stream.fraction();
  if (choice < 0.35)
    return log.get(
      kv,
      stream.pick(keys),
      stream.pick(['LINEARIZABLE', 'LINEARIZABLE', 'QUORUM', 'ONE']),
    );
  if (choice < 0.45)
    return log.put(kv, stream.pick(keys.filter((key) => key !== PAIRED)), 'LINEARIZABLE');
  const checks = choice < 0.65 ? new Map() : await log.snapshot(kv, keys);
  if (checks !== undefined)
    await log.commit(kv, checks, keys.slice(stream.pick([0, 0, 1])), stream.chance(0.5));
}

/** Starts up to three transactions with callbacks at once, so that they may share a commit. */
async function runCallbacks(
  log: RecordedTransactions,
  kv: Kv<string>,
  stream: Stream,
): Promise<void> {
  const plans = Array.from({ length: stream.pick([1, 2, 3]) }, () => {
    const reads = stream.shuffled(CALLBACK_KEYS).slice(0, stream.pick([1, 2, 2, 3]));
    return { reads, writes: reads.slice(0, stream.pick([0, 1, 1, 2])), throws: stream.chance(0.1) };
  });
  await Promise.all(plans.map((plan) => log.callbacks.run(kv, plan)));
}

/**
 * Waits until no intent, decision or stage is left, and reports a violation of the law
 * `no-leftover-intents` if that takes too long. Call it once all nodes serve. Time counts only
 * while no record awaits repair and no node is quarantined.
 */
export async function untilSettled(world: World): Promise<void> {
  for (let ms = 0, healthyMs = 0; openRecordsOf(world).length > 0 && ms < 60_000; ms += 100) {
    const isHealthy =
      !world.isAbstaining() &&
      world.members.nodes.every(({ node }) => node?.clockWatch.quarantined() === false);
    healthyMs = isHealthy ? healthyMs + 100 : 0;
    if (healthyMs > SETTLED_WITHIN_MS) {
      world.broken.push(broken('no-leftover-intents', openRecordsOf(world).join(', ')));
      return;
    }
    await world.kernel.sleep(100);
  }
}

/** Describes the stages, undeleted decisions and intents on the members' disks. */
export function openRecordsOf(world: World): string[] {
  return world.members.nodes.flatMap(({ id, disk }) => [
    ...disk.entries(ALL_STAGES).map(() => `${id} has a stage`),
    ...disk.entries(ALL_RECORDS).flatMap(([storeKey, record]) => {
      const key = userKeyOf(storeKey);
      if (isDecisionKey(key)) return isTombstone(record) ? [] : [`${id} has a decision`];
      return hasIntent(record) ? [`${id} has an intent on ${Buffer.from(key).toString()}`] : [];
    }),
  ]);
}
