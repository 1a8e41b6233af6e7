// A coordinator that is cut off from the other replicas must not keep its keys locked, or writes at
// ONE would fail. So the vote of its own replica starts as *tentative*: the node may still
// *withdraw* it, and discard the stage with a `drop` call to itself. The vote becomes *binding*
// once it is counted in a majority, or a Paxos promise reports the stage. The coordinator is always
// n1, and the tests cut it off by freezing n2 and n3 (`pause`), or by holding back their calls.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commit` and `outcomeOf` (a query that forces a decision) yield `applied`, `never` (aborted) or
//   `unknown` (an error, perhaps with effect).
// - `pauseRecovery` keeps replicas from settling abandoned stages.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `readSettled` reads `a` and `b` once all nodes
//   serve and no stage is left.
// - `testSafeguard` runs `play` twice, the second time with a planted defect.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { expect, test } from 'vitest';
import { INTENT_WAIT_MS } from '../../../src/core/load/tuning.js';
import { LEASE_MS } from '../../../src/core/paxos/ballot-lease.js';
import { isLeased } from '../../../src/core/records/record.js';
import { VoteTally } from '../../../src/core/transactions/stages/vote-tally.js';
import { Stage } from '../../../src/replica/stages/stage.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { recordAt } from '../../unit/coordinator/fixture.js';
import { around, refusals, withoutStages } from '../transactions/interference.js';
import { OLD, outcomeOf, setUpUpdate, readSettled, testSafeguard } from './safeguards.js';
import {
  commit,
  execute,
  holdBack,
  onNodes,
  pauseRecovery,
  read,
  stagedOn,
  transactionOf,
  valueOn,
} from './scenes.js';

/** A client in this zone prefers n1 as its coordinator. */
const N1_ZONE = 'a';
/** Well past INTENT_WAIT_MS, after which a waiting write makes n1 withdraw its vote. */
const WELL_PAST_LOCK_WAIT_MS = 3 * INTENT_WAIT_MS;
/** Allows for the time of a write itself, beyond its wait for a lock. */
const SLACK_MS = 20;
/** The timeout of a commit that is meant to time out while it waits for votes. */
const SHORT_TIMEOUT_MS = 100;
/** Long enough for the other nodes to notice that a node has crashed. */
const NOTICE_CRASH_MS = 100;

/** Writes the key `a` through n1 at ONE. Resolves to `stored`, or to the error code. */
async function putAtOne(sim: SimCluster, value: string): Promise<string> {
  // The version is later than that of any stage so far. Its writer id is arbitrary.
  const version = { wallMs: sim.wallMs + 1, logical: 0, writerHi: 9, writerLo: 9 };
  // `version` overrides the time 0.
  const record = recordAt('a', value, 0, { version });
  const { code } = await execute(sim, 'n1', 'put', Buffer.from('a'), record, { level: 'ONE' });
  return code ?? 'stored';
}

testSafeguard('a node that is cut off unlocks the keys of a failed commit', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      for (const id of ['n2', 'n3']) sim.machine(id).pause();
      return [await commit(sim, 'n1', update), await putAtOne(sim, 'one'), stagedOn(sim)];
    }),
  expected: ['unknown', 'stored', ''],
  defect: 'a vote cannot be withdrawn',
  // n1 then keeps its stage, whose lock makes the write fail.
  plant: () => around(Stage, 'withdrawVote', () => {}),
  resultWithDefect: ['unknown', 'NO_QUORUM', 'n1'],
});

test.each([50, 300, 1_000, 2_000])(
  'a write at ONE succeeds right after a commit that timed out after %i ms',
  (timeoutMs) =>
    onNodes('abc', async (sim) => {
      const kv = (await sim.connect()).with({ zone: N1_ZONE });
      for (const id of ['n2', 'n3']) sim.machine(id).pause();
      // The commit starts when n2 and n3 have been frozen for a while.
      await sim.sleep(200);
      const committing = kv.with({ timeoutMs }).transaction().put('a', 'new').commit();
      await expect(committing).rejects.toMatchObject({ outcome: 'unknown' });
      await kv.put('a', 'one', { consistency: 'ONE' });
      expect(valueOn(sim, 'n1', 'a')).toBe('one');
    }),
);

test('a write at ONE waits about INTENT_WAIT_MS for a commit that lacks votes, and is not overwritten when that commit succeeds', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    const stages = holdBack(sim, 'stage', 'n2 n3');
    // The write at ONE must stay on n1. A replica that had it would refuse to vote.
    holdBack(sim, 'write', 'n2 n3');
    const result = commit(sim, 'n1', update);
    await sim.until(() => stagedOn(sim) === 'n1');
    const startMs = sim.wallMs;
    expect(await putAtOne(sim, 'one')).toBe('stored');
    expect(sim.wallMs - startMs).toBeLessThan(INTENT_WAIT_MS + SLACK_MS);
    await stages.deliver();
    expect([await result, await readSettled(sim)]).toEqual(['applied', ['one', 'new']]);
    expect(valueOn(sim, 'n1', 'b')).toBe('new');
  }));

test("a node that is cut off places no intent, even if it has the key's ballot lease", () =>
  onNodes('abc', async (sim) => {
    // The transaction uses intents instead of a stage. A lease lets a round skip its prepare phase,
    // so n1 might store an intent on itself without noticing that it is alone.
    withoutStages();
    const kv = (await sim.connect()).with({ zone: N1_ZONE, consistency: 'LINEARIZABLE' });
    // Leases end at multiples of LEASE_MS, so start at one. The second write then takes a lease.
    await sim.sleep(LEASE_MS - (sim.wallMs % LEASE_MS));
    for (const value of ['first', 'leased']) await kv.put('a', value);
    // Let n1 store the second write, and confirm that the record has the lease.
    await sim.sleep(5);
    expect(isLeased(sim.machine('n1').disk.holds(recordKey(Buffer.from('a'))) as Uint8Array)).toBe(
      true,
    );
    for (const id of ['n2', 'n3']) sim.machine(id).pause();
    // This commit fails. If it had left an intent, the write would fail too.
    await commit(sim, 'n1', transactionOf(sim, { a: 'new' }));
    expect(await putAtOne(sim, 'one')).toBe('stored');
  }));

test('reads that wait for the keys do not abort a commit whose majority is slow to vote', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    sim.machine('n3').crash(/* powerLoss */ true);
    await sim.sleep(NOTICE_CRASH_MS);
    sim.machine('n2').pause();
    const result = commit(sim, 'n1', update);
    // Let n1 store its stage, so that the reads find the key locked.
    await sim.sleep(10);
    void read(sim, 'n1', ['a']);
    await read(sim, 'n1', ['a'], { level: 'ONE' });
    await sim.sleep(WELL_PAST_LOCK_WAIT_MS);
    sim.machine('n2').resume();
    expect(await result).toBe('applied');
  }));

test('a waiting write does not abort a commit whose large stage is still in transit', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    const stages = holdBack(sim, 'stage', 'n2 n3');
    holdBack(sim, 'write', 'n2 n3');
    // Make the connection from n1 to n2 report that a large message is in transit.
    const [, n2] = sim.node('n1').coordinator['context'].routes().members;
    Object.defineProperty(n2?.peer, 'isTransferring', { value: true });
    const result = commit(sim, 'n1', update);
    await sim.until(() => stagedOn(sim) === 'n1');
    const put = putAtOne(sim, 'one');
    await sim.sleep(WELL_PAST_LOCK_WAIT_MS);
    // n1 has kept its vote, although the write has waited for so long.
    expect(stagedOn(sim)).toBe('n1');
    await stages.deliver();
    expect([await result, await put]).toEqual(['applied', 'stored']);
  }));

testSafeguard('a withdrawn vote does not count toward a majority', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      const stages = holdBack(sim, 'stage', 'n2');
      holdBack(sim, 'write', 'n2');
      sim.machine('n3').crash(/* powerLoss */ true);
      await sim.sleep(NOTICE_CRASH_MS);
      const result = commit(sim, 'n1', update);
      await sim.until(() => stagedOn(sim) === 'n1');
      // The waiting write makes n1 withdraw its vote. Only then does n2 vote. n3 is down, so a
      // majority would need the withdrawn vote.
      await putAtOne(sim, 'one');
      await stages.deliver();
      return result;
    }),
  expected: 'never',
  defect: 'the coordinator overlooks the withdrawal',
  // The coordinator's tally is not told, so it counts the withdrawn vote together with that of n2.
  plant: () => around(VoteTally, 'recordWithdrawal', () => {}),
  resultWithDefect: 'applied',
});

testSafeguard('a vote that a promise has reported is not withdrawn', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      pauseRecovery();
      const stages = holdBack(sim, 'stage', 'n2 n3');
      const result = commit(sim, 'n1', update, {
        deadlineMs: sim.deadlineOn('n1', SHORT_TIMEOUT_MS),
      });
      await sim.until(() => stagedOn(sim) === 'n1');
      // n2 and n3 refuse all calls for the decision's key. So the round of the outcome query
      // reaches only n1, whose promise reports the stage.
      refusals().all.add('n2 decision').add('n3 decision');
      await outcomeOf(sim, 'n1', update);
      // The commit times out, which is when n1 would withdraw a tentative vote.
      await result;
      stages.stop();
      return sim.node('n1').replica.stages.list()[0]?.vote;
    }),
  expected: 'binding',
  defect: 'a promise leaves the vote tentative',
  // A promise calls `bindVote` before it reports the stage. This one succeeds, but binds nothing.
  plant: () => around(Stage, 'bindVote', () => true),
  resultWithDefect: 'withdrawn',
});

test('a stage whose vote was withdrawn is aborted by recovery if its node crashes before discarding it', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    const [stages, drops] = [holdBack(sim, 'stage', 'n2 n3'), holdBack(sim, 'drop')];
    await commit(sim, 'n1', update, { deadlineMs: sim.deadlineOn('n1', SHORT_TIMEOUT_MS) });
    await sim.until(() => drops.calls.length > 0);
    sim.machine('n1').crash(/* powerLoss */ true);
    for (const calls of [stages, drops]) calls.stop();
    expect(stagedOn(sim)).toBe('n1');
    sim.machine('n1').start();
    expect([await readSettled(sim), await outcomeOf(sim, 'n1', update)]).toEqual([OLD, 'never']);
  }));
