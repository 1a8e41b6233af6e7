// Replicas settle the transactions that their coordinators have abandoned, but must not abort a
// transaction that is merely slow. The tests pause a commit through intents at a gate
// (interference.ts), in virtual time.
//
// `withSimCluster(n, ...)` runs n simulated nodes in virtual time. `sim.until` waits for a
// condition, and returns how many ms that took. `around(Class, 'method', f)` replaces a method
// until the test ends, and passes `f` the original method, the arguments and the instance.
// `pauseWhenHalfApplied` pauses when only the first key has its new value.

import { expect, test } from 'vitest';
import { TransactionCoordinator } from '../../../src/coordinator/transactions/transaction-coordinator.js';
import { refused } from '../../../src/replica/failure.js';
import { RpcDispatcher } from '../../../src/replica/rpc-dispatcher.js';
import type { SimNode } from '../../sim/world/node.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import {
  around,
  pauseBeforeDecision,
  pauseWhenHalfApplied,
  withoutHedging,
  type Gate,
} from './interference.js';

/** Allows for two of the checks that replicas make about once a second. */
const SETTLED_SOON_MS = 2_500;

/** Starts a commit of two keys, and returns when it waits at the gate. */
async function commitUntil(sim: SimCluster, gate: Gate, timeoutMs = 30_000) {
  // The gate pauses only one attempt, so a hedged attempt would finish the transaction.
  withoutHedging();
  const kv = await sim.connect();
  const caller = new AbortController();
  const result = kv
    .transaction()
    .put('a', 'new')
    .put('b', 'new')
    .commit({ timeoutMs, signal: caller.signal })
    .catch((error: unknown) => error);
  await sim.until(() => gate.isReached);
  // The coordinator is the only node that has counted a write.
  const coordinator = sim.world.nodes.find(({ node }) => node?.coordinator.counters.writes);
  return { kv, result, caller, coordinator: coordinator as SimNode };
}

/** The virtual time until no node except `failedNode` has an intent or a decision. */
function timeToSettle(sim: SimCluster, failedNode?: SimNode): Promise<number> {
  const others = sim.world.nodes.filter((one) => one !== failedNode);
  const isSettled = () => others.every(({ node }) => node?.replica.openRecords.size === 0);
  expect(isSettled()).toBe(false);
  return sim.until(isSettled);
}

test.each([
  ['before its decision', pauseBeforeDecision],
  ['after its decision', pauseWhenHalfApplied],
])('replicas do not settle a transaction whose coordinator pauses for 20 s %s', (_, createGate) =>
  withSimCluster(6, {}, async (sim) => {
    let settled = 0;
    around(TransactionCoordinator, 'settle', (settle, given) => (settled++, settle(...given)));
    const gate = createGate();
    const { result } = await commitUntil(sim, gate);
    await sim.sleep(20_000);
    gate.open();
    expect(await result).toMatchObject({ committed: true });
    expect(settled).toBe(0);
  }),
);

test.each([
  // About once a second, replicas ask the coordinator whether the commit still runs. They wait
  // another 2 s for the response of a frozen coordinator.
  ['crashes', 1_500, (node: SimNode) => node.crash(/* powerLoss */ false)],
  ['restarts', 1_500, (node: SimNode) => (node.crash(/* powerLoss */ false), node.start())],
  ['freezes', 3_500, (node: SimNode) => node.pause()],
])('a slow transaction whose coordinator %s is settled within %i ms', (_, withinMs, fail) =>
  withSimCluster(6, {}, async (sim) => {
    const { kv, caller, coordinator } = await commitUntil(sim, pauseBeforeDecision());
    await sim.sleep(5_000);
    fail(coordinator);
    // Otherwise the SDK's retry would finish the transaction.
    caller.abort();
    expect(await timeToSettle(sim, coordinator)).toBeLessThan(withinMs);
    expect(await kv.get('a')).toBeUndefined();
  }),
);

test('a transaction that hangs on a live coordinator is settled after its deadline', () =>
  withSimCluster(3, {}, async (sim) => {
    const { result } = await commitUntil(sim, pauseBeforeDecision(), /* timeoutMs */ 5_000);
    expect(await result).toMatchObject({ code: 'TIMED_OUT' });
    expect(await timeToSettle(sim)).toBeLessThan(SETTLED_SOON_MS);
  }));

test('a running transaction is settled anyway if its coordinator is too old to say which commits still run', () =>
  withSimCluster(3, {}, async (sim) => {
    around(RpcDispatcher, 'dispatch', async (ask, given) =>
      given[0] === 'running-commits' ? refused('NOT_SUPPORTED', 'unknown request') : ask(...given),
    );
    await commitUntil(sim, pauseBeforeDecision());
    expect(await timeToSettle(sim)).toBeLessThan(SETTLED_SOON_MS);
  }));
