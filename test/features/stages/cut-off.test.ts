// A coordinator that is cut off from the other replicas must not keep its keys locked, or writes at
// ONE would fail. So its own vote is tentative, and can be withdrawn until another node relies on
// it.
//
// `onNodes` simulates the nodes n1, n2, ..., one for each zone letter, in virtual time. scenes.ts
// explains the helpers, and commit results such as `never`. `testSafeguard` runs a scene twice, the
// second time with a planted defect (safeguards.ts).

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

/** Writes the key `a` through n1 at ONE. Resolves to `stored`, or to the error code. */
async function putAtOne(sim: SimCluster, value: string): Promise<string> {
  const version = { wallMs: sim.wallMs + 1, logical: 0, writerHi: 9, writerLo: 9 };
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
  plant: () => around(Stage, 'withdrawVote', () => {}),
  resultWithDefect: ['unknown', 'NO_QUORUM', 'n1'],
});

test.each([50, 300, 1_000, 2_000])(
  'a write at ONE succeeds right after a commit that timed out after %i ms',
  (timeoutMs) =>
    onNodes('abc', async (sim) => {
      const kv = (await sim.connect()).with({ zone: 'a' });
      for (const id of ['n2', 'n3']) sim.machine(id).pause();
      await sim.sleep(200);
      const committing = kv.with({ timeoutMs }).transaction().put('a', 'new').commit();
      await expect(committing).rejects.toMatchObject({ outcome: 'unknown' });
      await kv.put('a', 'one', { consistency: 'ONE' });
      expect(valueOn(sim, 'n1', 'a')).toBe('one');
    }),
);

test('a write at ONE waits about INTENT_WAIT_MS for a commit that lacks votes, and survives that commit', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    const stages = holdBack(sim, 'stage', 'n2 n3');
    holdBack(sim, 'write', 'n2 n3');
    const result = commit(sim, 'n1', update);
    await sim.until(() => stagedOn(sim) === 'n1');
    const startMs = sim.wallMs;
    expect(await putAtOne(sim, 'one')).toBe('stored');
    expect(sim.wallMs - startMs).toBeLessThan(INTENT_WAIT_MS + 20);
    await stages.deliver();
    expect([await result, await readSettled(sim)]).toEqual(['applied', ['one', 'new']]);
    expect(valueOn(sim, 'n1', 'b')).toBe('new');
  }));

test("a node that is cut off places no intent, even if it has the key's ballot lease", () =>
  onNodes('abc', async (sim) => {
    withoutStages();
    const kv = (await sim.connect()).with({ zone: 'a', consistency: 'LINEARIZABLE' });
    // Leases end at multiples of LEASE_MS, so start at one. The second write then takes a lease.
    await sim.sleep(LEASE_MS - (sim.wallMs % LEASE_MS));
    for (const value of ['first', 'leased']) await kv.put('a', value);
    await sim.sleep(5);
    expect(isLeased(sim.machine('n1').disk.holds(recordKey(Buffer.from('a'))) as Uint8Array)).toBe(
      true,
    );
    for (const id of ['n2', 'n3']) sim.machine(id).pause();
    await commit(sim, 'n1', transactionOf(sim, { a: 'new' }));
    expect(await putAtOne(sim, 'one')).toBe('stored');
  }));

test('reads that wait for the keys do not abort a commit whose majority is slow to vote', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    sim.machine('n3').crash(true);
    await sim.sleep(100);
    sim.machine('n2').pause();
    const result = commit(sim, 'n1', update);
    await sim.sleep(10);
    void read(sim, 'n1', ['a']);
    await read(sim, 'n1', ['a'], { level: 'ONE' });
    await sim.sleep(3 * INTENT_WAIT_MS);
    sim.machine('n2').resume();
    expect(await result).toBe('applied');
  }));

test('a waiting write does not abort a commit whose large stage is still in transit', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    const stages = holdBack(sim, 'stage', 'n2 n3');
    holdBack(sim, 'write', 'n2 n3');
    const [, n2] = sim.node('n1').coordinator['context'].routes().members;
    Object.defineProperty(n2?.peer, 'isTransferring', { value: true });
    const result = commit(sim, 'n1', update);
    await sim.until(() => stagedOn(sim) === 'n1');
    const put = putAtOne(sim, 'one');
    await sim.sleep(3 * INTENT_WAIT_MS);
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
      sim.machine('n3').crash(true);
      await sim.sleep(100);
      const result = commit(sim, 'n1', update);
      await sim.until(() => stagedOn(sim) === 'n1');
      // The waiting write makes n1 withdraw its vote. Only then does n2 vote.
      await putAtOne(sim, 'one');
      await stages.deliver();
      return result;
    }),
  expected: 'never',
  defect: 'the coordinator overlooks the withdrawal',
  plant: () => around(VoteTally, 'recordWithdrawal', () => {}),
  resultWithDefect: 'applied',
});

testSafeguard('a vote that a promise has reported is not withdrawn', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      pauseRecovery();
      const stages = holdBack(sim, 'stage', 'n2 n3');
      const result = commit(sim, 'n1', update, { deadlineMs: sim.deadlineOn('n1', 100) });
      await sim.until(() => stagedOn(sim) === 'n1');
      // The query's round reaches only n1, whose promise reports the stage.
      refusals().all.add('n2 decision').add('n3 decision');
      await outcomeOf(sim, 'n1', update);
      await result;
      stages.stop();
      return sim.node('n1').replica.stages.list()[0]?.vote;
    }),
  expected: 'binding',
  defect: 'a promise leaves the vote tentative',
  plant: () => around(Stage, 'bindVote', () => true),
  resultWithDefect: 'withdrawn',
});

test('a stage whose vote was withdrawn is recovered normally if a crash prevents its drop', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    const [stages, drops] = [holdBack(sim, 'stage', 'n2 n3'), holdBack(sim, 'drop')];
    await commit(sim, 'n1', update, { deadlineMs: sim.deadlineOn('n1', 100) });
    await sim.until(() => drops.calls.length > 0);
    sim.machine('n1').crash(true);
    for (const calls of [stages, drops]) calls.stop();
    expect(stagedOn(sim)).toBe('n1');
    sim.machine('n1').start();
    expect([await readSettled(sim), await outcomeOf(sim, 'n1', update)]).toEqual([OLD, 'never']);
  }));
