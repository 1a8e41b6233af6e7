import { expect, test } from 'vitest';
import { Transactions } from '../../../src/coordinator/transactions/transactions.js';
import { refused } from '../../../src/replica/failure.js';
import { RpcDispatcher } from '../../../src/replica/membership/rpc-dispatcher.js';
import type { SimNode } from '../../sim/world/node.js';
import { onStage, type Stage } from '../../sim/world/stage.js';
import { around, beforeDecision, halfApplied, withoutHedging, type Gate } from './interference.js';

/** Starts a commit of two keys, and returns when it waits at the gate. */
async function commitUntil(stage: Stage, gate: Gate, timeoutMs = 30_000) {
  withoutHedging();
  const kv = await stage.connect();
  const caller = new AbortController();
  const result = kv
    .transaction()
    .put('a', 'new')
    .put('b', 'new')
    .commit({ timeoutMs, signal: caller.signal })
    .catch((error: unknown) => error);
  await stage.until(() => gate.isReached);
  const coordinator = stage.world.nodes.find(({ node }) => node?.coordinator.counters.writes);
  return { kv, result, caller, coordinator: coordinator as SimNode };
}

/** The virtual time until no node except `gone` has an intent or a decision. */
function timeToSettle(stage: Stage, gone?: SimNode): Promise<number> {
  const others = stage.world.nodes.filter((one) => one !== gone);
  const isSettled = () => others.every(({ node }) => node?.replica.open.size === 0);
  expect(isSettled()).toBe(false);
  return stage.until(isSettled);
}

test.each([
  ['before its decision', beforeDecision],
  ['after its decision', halfApplied],
])('replicas leave a transaction alone whose coordinator takes 20 s %s', (_, createGate) =>
  onStage(6, {}, async (stage) => {
    let settled = 0;
    around(Transactions, 'settle', (settle, given) => (settled++, settle(...given)));
    const gate = createGate();
    const { result } = await commitUntil(stage, gate);
    await stage.sleep(20_000);
    gate.open();
    expect(await result).toMatchObject({ committed: true });
    expect(settled).toBe(0);
  }),
);

test.each([
  ['crashes', 1_500, (node: SimNode) => node.crash(false)],
  ['restarts', 1_500, (node: SimNode) => (node.crash(false), node.start())],
  ['freezes', 3_500, (node: SimNode) => node.pause()],
])('a slow transaction whose coordinator %s is settled within %i ms', (_, withinMs, fail) =>
  onStage(6, {}, async (stage) => {
    const { kv, caller, coordinator } = await commitUntil(stage, beforeDecision());
    await stage.sleep(5_000);
    fail(coordinator);
    // Otherwise the SDK's retry would finish the transaction.
    caller.abort();
    expect(await timeToSettle(stage, coordinator)).toBeLessThan(withinMs);
    expect(await kv.get('a')).toBeUndefined();
  }),
);

test('a transaction that hangs on a live coordinator is settled after its deadline', () =>
  onStage(3, {}, async (stage) => {
    const { result } = await commitUntil(stage, beforeDecision(), 5_000);
    expect(await result).toMatchObject({ code: 'TIMED_OUT' });
    expect(await timeToSettle(stage)).toBeLessThan(2_500);
  }));

test('a transaction is settled by its age if its coordinator runs an earlier release', () =>
  onStage(3, {}, async (stage) => {
    around(RpcDispatcher, 'ask', async (ask, given) =>
      given[0] === 'running-commits' ? refused('NOT_SUPPORTED', 'unknown request') : ask(...given),
    );
    await commitUntil(stage, beforeDecision());
    expect(await timeToSettle(stage)).toBeLessThan(2_500);
  }));
