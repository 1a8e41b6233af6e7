// A disk may lose its last write in a power failure, and with it a vote. If a restarted replica's
// Paxos promise reports no stage, that does not prove that it never voted. A round on the decision
// then needs the remaining replicas too, and waits up to RESTART_WAIT_MS (30 s) for a missing
// replica before it aborts the transaction.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `commit` and `outcomeOf` (a query that forces a decision) yield `applied`, `never` (aborted) or
//   `none` (an error, without effect).
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `readSettled` reads `a` and `b` once all nodes
//   serve and no stage is left. `sim.store` writes a record directly to the given replicas.
// - `testSafeguard` runs `play` twice, the second time with a planted defect.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { describe, expect, test, vi } from 'vitest';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { RESTART_WAIT_MS } from '../../../src/core/maintenance-timing.js';
import { PrepareTally } from '../../../src/core/paxos/round-tally.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { ALL_STAGES } from '../../../src/replica/store/layout.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { around, refusals } from '../transactions/interference.js';
import {
  hideStagesFromGuards,
  KEYS,
  NEW,
  OLD,
  outcomeOf,
  setUpUpdate,
  readSettled,
  testSafeguard,
} from './safeguards.js';
import {
  commit,
  commitUnreleased,
  execute,
  holdBack,
  onNodes,
  pauseRecovery,
  read,
  stagedOn,
  type Transaction,
} from './scenes.js';

/** Cuts the power of all nodes after an acknowledged commit. The stages of `victims` are lost. */
async function loseStages(sim: SimCluster, ...victims: string[]): Promise<Transaction> {
  const update = await setUpUpdate(sim);
  const ids = sim.world.nodes.map(({ id }) => id);
  const resume = await commitUnreleased(sim, update, ids.join(' '));
  for (const id of ids) sim.machine(id).crash(/* powerLoss */ true);
  for (const { disk } of victims.map((id) => sim.machine(id))) {
    disk.loseLastWrite();
    expect(disk.entries(ALL_STAGES)).toEqual([]);
  }
  resume();
  return update;
}

/** Starts these nodes, and waits until they can reach each other. */
async function start(sim: SimCluster, ...ids: string[]): Promise<void> {
  for (const id of ids) sim.machine(id).start();
  await sim.until(() =>
    ids.every((id) => ids.every((other) => sim.machine(id).node?.coordinator.canReach(other))),
  );
}

describe('an acknowledged commit survives a power failure', () => {
  test.each([
    { zones: 'abc', victims: ['n1'] },
    { zones: 'abc', victims: ['n2'] },
    { zones: 'abc', victims: ['n3'] },
    { zones: 'abcde', victims: ['n1', 'n4'] },
  ])('in which $victims lose the stage, with nodes in the zones $zones', ({ zones, victims }) =>
    onNodes(zones, async (sim) => {
      const update = await loseStages(sim, ...victims);
      await start(sim, ...sim.world.nodes.map(({ id }) => id));
      expect([await readSettled(sim), await outcomeOf(sim, 'n2', update)]).toEqual([
        NEW,
        'applied',
      ]);
    }),
  );
});

testSafeguard('a round waits for a replica that starts late', {
  play: () =>
    onNodes('abc', async (sim) => {
      await loseStages(sim, 'n2');
      await start(sim, 'n1', 'n2');
      // Recovery runs meanwhile, and finds the stage only on n1.
      await sim.sleep(3_000);
      await start(sim, 'n3');
      return readSettled(sim);
    }),
  expected: NEW,
  defect: 'a promise does not report a restart',
  // Omits the last argument, `hasRestarted`. The round then trusts that n2 has never voted, and
  // aborts without n3.
  plant: () =>
    around(PrepareTally, 'recordPromise', (record, [slot, found, horizon, staged]) =>
      record(slot, found, horizon, staged),
    ),
  resultWithDefect: OLD,
});

testSafeguard('the replica that has lost the stage still reports the transaction as committed', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await loseStages(sim, 'n2');
      // Recovery must not decide the transaction before the query does.
      pauseRecovery();
      await start(sim, 'n1', 'n2', 'n3');
      return outcomeOf(sim, 'n2', update);
    }),
  expected: 'applied',
  defect: 'a guarded accept succeeds on a replica that has the stage',
  // n2's round is guarded: it asks only n2 for a promise, finds no stage, and proposes an abort.
  // Only the stages on n1 and n3 keep them from accepting it.
  plant: hideStagesFromGuards,
  resultWithDefect: 'never',
});

test('the wait for a missing replica is explained in errors, blocks no other key, and ends with an abort', () =>
  onNodes('abc', async (sim) => {
    await sim.store(['n1', 'n2'], 'other', 'value');
    const update = await loseStages(sim, 'n2');
    await start(sim, 'n1', 'n2');
    const startMs = sim.wallMs;
    const warn = vi.spyOn(sim.node('n1').coordinator['context'].log, 'warn');
    const { message } = await execute(sim, 'n2', 'get', update.firstKey, NO_BYTES);
    expect(message).toContain('n2 has restarted without it; bring back n3');
    expect([await outcomeOf(sim, 'n2', update), await read(sim, 'n2', ['other'])]).toEqual([
      'none',
      ['value'],
    ]);
    // `until` has a time limit of its own, so sleep through half of the wait. In the end, only n3,
    // which is down, still has the stage.
    await sim.sleep(RESTART_WAIT_MS / 2);
    await sim.until(() => stagedOn(sim) === 'n3');
    expect(Math.round((sim.wallMs - startMs) / 1_000)).toBe(RESTART_WAIT_MS / 1_000);
    expect(warn.mock.calls.map(([fields]) => fields)).toContainEqual({
      event: 'stage.given-up',
      keys: KEYS,
    });
    await start(sim, 'n3');
    expect([await readSettled(sim), await outcomeOf(sim, 'n3', update)]).toEqual([OLD, 'never']);
  }));

test('the wait for a missing replica does not take longer on a node whose timers are delayed', () =>
  onNodes('abc', async (sim) => {
    await loseStages(sim, 'n2');
    await start(sim, 'n1', 'n2');
    // The wait must be over at most 2 s after its nominal end.
    const untilMs = sim.wallMs + RESTART_WAIT_MS + 2_000;
    // n1 runs for only 10 ms of every 100 ms, as on a busy machine.
    while (sim.wallMs < untilMs) {
      sim.machine('n1').pause();
      await sim.sleep(90);
      sim.machine('n1').resume();
      await sim.sleep(10);
    }
    expect(stagedOn(sim)).toBe('n3');
  }));

test('the time for which nodes are frozen does not count toward the wait for a missing replica', () =>
  onNodes('abc', async (sim) => {
    await loseStages(sim, 'n2');
    await start(sim, 'n1', 'n2');
    // Let the wait begin.
    await sim.sleep(2_000);
    for (const id of ['n1', 'n2']) sim.machine(id).pause();
    await sim.sleep(RESTART_WAIT_MS);
    for (const id of ['n1', 'n2']) sim.machine(id).resume();
    // Recovery runs again, and would abort now if the frozen time counted.
    await sim.sleep(5_000);
    await start(sim, 'n3');
    expect(await readSettled(sim)).toEqual(NEW);
  }));

test.each([5_000, 60_000])(
  'outcome queries with a timeout of %i ms do not prolong the wait for a missing replica',
  (timeoutMs) =>
    onNodes('abc', async (sim) => {
      const { id, firstKey } = await loseStages(sim, 'n2');
      const resume = pauseRecovery();
      await start(sim, 'n1', 'n2', 'n3');
      // n3 cannot store a promise, so it is the missing replica.
      sim.machine('n3').disk.hangs = 'writes';
      resume();
      const isLocked = (): boolean => stagedOn(sim).includes('n1');
      const poll = async (): Promise<void> => {
        while (isLocked()) {
          await execute(sim, 'n1', 'commit-outcome', firstKey, NO_BYTES, {
            level: 'LINEARIZABLE',
            requestId: encodeVersion(id),
            deadlineMs: sim.deadlineOn('n1', timeoutMs),
          });
          await sim.sleep(200);
        }
      };
      for (let client = 0; client < 3; client++) void poll();
      // n1 must give up its stage between 1 s before and 3 s after the nominal end of the wait.
      await sim.sleep(RESTART_WAIT_MS - 1_000);
      expect(isLocked()).toBe(true);
      await sim.sleep(4_000);
      expect(isLocked()).toBe(false);
    }),
);

test('recoveries that fail for another reason do not count toward the wait for a missing replica', () =>
  onNodes('abc', async (sim) => {
    await loseStages(sim, 'n2');
    // For longer than the wait, all nodes refuse to store the decision, so recoveries fail.
    const { writes } = refusals();
    for (const id of ['n1', 'n2', 'n3']) writes.add(`${id} decision`);
    await start(sim, 'n1', 'n2', 'n3');
    await sim.sleep(RESTART_WAIT_MS + 1_000);
    // Only now does n3 go missing, for about 2 s, while decisions can be stored again. The
    // recoveries must wait for n3 instead of aborting.
    sim.machine('n3').crash(/* powerLoss */ true);
    await sim.sleep(100);
    writes.clear();
    await sim.sleep(2_000);
    await start(sim, 'n3');
    expect(await readSettled(sim)).toEqual(NEW);
  }));

test('a round that is preempted by a replica whose vote it needs tries a higher ballot instead of aborting', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    pauseRecovery();
    holdBack(sim, 'stage', 'n3');
    const accepts = holdBack(sim, 'accept');
    void commit(sim, 'n1', update);
    // n1 and n2 have voted, and n1's proposal to commit is lost on its way to all three nodes.
    await sim.until(() => accepts.calls.length === 3);
    accepts.stop();
    // n3's round needs the promises of both voters to commit. But n1 has promised a ballot 100 ms
    // ahead, and so refuses (preempts) the first ballot of n3.
    const ballot = encodeVersion({ ...update.id, wallMs: sim.wallMs + 100 });
    await sim.node('n1').replica.promiseTransfer.install([{ key: update.decisionKey, ballot }]);
    expect(await outcomeOf(sim, 'n3', update)).toBe('applied');
  }));

test.each(['crash', 'pause'] as const)(
  "if no replica has restarted, recovery does not wait for the coordinator's own replica after a %s of the coordinator",
  async (fault) => {
    // Returns the time from the coordinator's fault to the first proposal of a recovery.
    const measure = (): Promise<number> =>
      onNodes('abc', async (sim) => {
        // n1 and n2 vote, and n1's proposal to commit is lost. Recovery then finds one stage on n2
        // and none on n3, so it also asks n1, which could complete a majority of stages.
        const [stages, accepts] = [holdBack(sim, 'stage', 'n3'), holdBack(sim, 'accept')];
        void commit(sim, 'n1', await setUpUpdate(sim));
        await sim.until(() => accepts.calls.length === 3);
        sim.machine('n1')[fault](/* power failure, if a crash */ true);
        for (const calls of [stages, accepts]) calls.stop();
        let proposedAtMs = NaN;
        const startMs = sim.wallMs;
        around(
          Round,
          'propose',
          (propose, given) => ((proposedAtMs ||= sim.wallMs), propose(...given)),
        );
        await sim.until(() => stagedOn(sim) === 'n1');
        expect(await read(sim, 'n2', KEYS)).toEqual(OLD);
        return proposedAtMs - startMs;
      });
    const withAskingN1Ms = await measure();
    // For comparison, rounds now ask only n2 and n3.
    around(PrepareTally, 'mayYetFindStage', () => false);
    expect(withAskingN1Ms).toBe(await measure());
  },
);
