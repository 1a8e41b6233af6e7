// Every transaction gets exactly one outcome, and an acknowledged commit stays committed, when its
// coordinator dies, it is retried, or it competes with other transactions.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commit` and `outcomeOf` (a query that forces a decision) yield `applied`, `lost` (a check
//   failed) or `never` (aborted).
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `readSettled` reads `a` and `b` once all nodes
//   serve and no stage is left. `sim.store` writes a record directly to the given replicas.
// - `testSafeguard` runs `play` twice, the second time with a planted defect.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { describe, expect, test } from 'vitest';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { StageRecovery } from '../../../src/coordinator/transactions/stages/stage-recovery.js';
import { StageVotes } from '../../../src/coordinator/transactions/stages/stage-votes.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { changedVersionOf } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { StageGroup } from '../../../src/replica/stages/stage-group.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { recordAt } from '../../unit/coordinator/fixture.js';
import { around, refusals } from '../transactions/interference.js';
import {
  ALL,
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
  transactionOf,
  valueOn,
} from './scenes.js';

/** Advances the clock, so that the next version is later than all earlier ones. */
const CLOCK_TICK_MS = 2;
/** Long enough for the calls in flight to arrive and be stored. */
const DELIVERY_MS = 10;
/** Long enough for all replicas that get a stage to store it. */
const VOTING_MS = 15;

describe('if the coordinator dies', () => {
  test.each([
    // n1 is the coordinator. The stage commits only if the surviving voters are a majority.
    { zones: 'abc', voters: 'n1', values: OLD },
    { zones: 'abc', voters: 'n2', values: OLD },
    { zones: 'abc', voters: 'n1 n2', values: OLD },
    { zones: 'abc', voters: 'n2 n3', values: NEW },
    { zones: 'abc', voters: 'n1 n2 n3', values: NEW },
    { zones: 'abcde', voters: 'n1 n2 n3', values: OLD },
    { zones: 'abcde', voters: 'n2 n3 n4 n5', values: NEW },
  ])(
    'after the votes of $voters in the zones $zones, the others decide, and its return changes nothing',
    ({ zones, voters, values }) =>
      onNodes(zones, async (sim) => {
        const update = await setUpUpdate(sim);
        const others = sim.world.nodes.map(({ id }) => id).filter((id) => !voters.includes(id));
        const held = [
          holdBack(sim, 'stage', others.join(' ')),
          holdBack(sim, 'accept'),
          holdBack(sim, 'release'),
        ];
        void commit(sim, 'n1', update);
        await sim.sleep(VOTING_MS);
        expect(stagedOn(sim)).toBe(voters);
        sim.machine('n1').crash(/* powerLoss */ true);
        for (const calls of held) calls.stop();
        expect(await read(sim, 'n2', KEYS)).toEqual(values);
        await sim.until(() => ['', 'n1'].includes(stagedOn(sim)));
        sim.machine('n1').start();
        expect(await readSettled(sim)).toEqual(values);
        expect(await outcomeOf(sim, 'n1', update)).toBe(values === NEW ? 'applied' : 'never');
      }),
  );

  test.each(['n2 n3', 'n1 n3'])('before its release reaches %s, the commit stands', (ids) =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), ids);
      sim.machine('n1').crash(/* powerLoss */ true);
      resume();
      expect(await read(sim, 'n3', KEYS)).toEqual(NEW);
    }),
  );

  test('after a commit by a majority, one surviving voter is enough to complete the commit', () =>
    onNodes('abc', async (sim) => {
      holdBack(sim, 'stage', 'n3');
      const held = [holdBack(sim, 'accept', 'n3'), holdBack(sim, 'release')];
      expect(await commit(sim, 'n1', await setUpUpdate(sim))).toBe('applied');
      sim.machine('n1').crash(/* powerLoss */ true);
      expect(stagedOn(sim)).toBe('n1 n2');
      for (const calls of held) calls.stop();
      expect(await read(sim, 'n3', KEYS)).toEqual(NEW);
    }));

  test('together with a second node of five, the commit stands', () =>
    onNodes('abcde', async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), 'n1 n2 n3 n4 n5');
      for (const id of ['n1', 'n2']) sim.machine(id).crash(/* powerLoss */ true);
      resume();
      expect(await read(sim, 'n3', KEYS)).toEqual(NEW);
    }));
});

/** A planted defect: the matching Paxos rounds do not see the stages that promises report. */
function hideStages(matches: (round: Round) => boolean = () => true): void {
  around(Round, 'onPrepared', (onPrepared, [slot, response], round) =>
    onPrepared(
      slot,
      response.kind === 'promised' && matches(round)
        ? { ...response, staged: undefined }
        : response,
    ),
  );
}

testSafeguard('an acknowledged commit survives a power failure of all nodes', {
  play: () =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim));
      for (const id of ALL) sim.machine(id).crash(/* powerLoss */ true);
      resume();
      for (const id of ALL) sim.machine(id).start();
      return readSettled(sim);
    }),
  expected: NEW,
  defect: 'promises do not report stages',
  plant: hideStages,
  resultWithDefect: OLD,
});

testSafeguard('a query for the outcome finds a commit that exists only as stages', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      const resume = await commitUnreleased(sim, update);
      const outcome = await outcomeOf(sim, 'n2', update);
      resume();
      return [outcome, await readSettled(sim)];
    }),
  expected: ['applied', NEW],
  defect: 'both the promises and the accepts of a guarded round ignore stages',
  plant() {
    // The query's round is guarded: it asks one replica for a promise, and the others check for a
    // stage as they accept. Either step would find the stage, so the defect must break both.
    hideStages(({ isGuarded }) => isGuarded);
    hideStagesFromGuards();
  },
  resultWithDefect: ['never', NEW],
});

test('kv.outcome reports the version of a commit that exists only as stages', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    pauseRecovery();
    holdBack(sim, 'release');
    const accepts = holdBack(sim, 'accept');
    const result = await kv.transaction().put('a', 'new').put('b', 'new').commit();
    await sim.sleep(DELIVERY_MS);
    accepts.stop();
    expect(stagedOn(sim)).toBe('n1 n2 n3');
    const version = result.committed && result.version;
    expect(await kv.outcome(result.requestId)).toEqual({ result: 'applied', version });
  }));

testSafeguard(
  'a Paxos round that only reads the decision keeps a commit that exists only as stages',
  {
    play: () =>
      onNodes('abc', async (sim) => {
        const update = await setUpUpdate(sim);
        pauseRecovery();
        const releases = holdBack(sim, 'release');
        const accepts = holdBack(sim, 'accept');
        expect(await commit(sim, 'n1', update)).toBe('applied');
        await sim.sleep(DELIVERY_MS);
        accepts.stop();
        // A key in doubt cannot be read without a round, so this forces one.
        for (const id of ALL) await promiseOn(sim, id, update, /* isInDoubt */ true);
        const readOptions = { deadlineMs: sim.deadlineOn('n2'), traceparent: NO_BYTES };
        await sim
          .node('n2')
          .coordinator.transactions.decisions.read(update.decisionKey, readOptions);
        await sim.sleep(DELIVERY_MS);
        await releases.deliver();
        return [await readSettled(sim), await outcomeOf(sim, 'n3', update)];
      }),
    expected: [NEW, 'applied'],
    defect: "a read's round ignores stages",
    plant: hideStages,
    resultWithDefect: [NEW, 'never'],
  },
);

/**
 * Makes the node promise a ballot for the decision, as if a round had begun and its node had died.
 */
function promiseOn(
  sim: SimCluster,
  on: string,
  { id, decisionKey: key }: Transaction,
  isInDoubt = false,
): Promise<void> {
  // Just above the transaction id, which is the ballot of the coordinator's own release.
  const ballot = encodeVersion({ ...id, logical: 1 });
  return sim.node(on).replica.promiseTransfer.install([{ key, ballot, isInDoubt }]);
}

test('a replica keeps its stage if a promise blocks the release, and recovers the stage later', () =>
  onNodes('abc', async (sim) => {
    const update = await setUpUpdate(sim);
    const resume = pauseRecovery();
    const [releases, accepts] = [holdBack(sim, 'release'), holdBack(sim, 'accept')];
    expect(await commit(sim, 'n1', update)).toBe('applied');
    await sim.sleep(DELIVERY_MS);
    // The promised ballot is above that of the release, so n2 and n3 must refuse the release.
    for (const id of ['n2', 'n3']) await promiseOn(sim, id, update);
    await releases.deliver();
    expect([stagedOn(sim), valueOn(sim, 'n2', 'a')]).toEqual(['n2 n3', 'old']);
    sim.machine('n1').crash(/* powerLoss */ true);
    accepts.stop();
    resume();
    await sim.until(() => stagedOn(sim) === '');
    expect([await read(sim, 'n2', KEYS), await outcomeOf(sim, 'n2', update)]).toEqual([
      NEW,
      'applied',
    ]);
  }));

describe('a retry', () => {
  test('of a staged commit reports success and writes nothing, even if its check would now fail', () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      const resume = await commitUnreleased(sim, update);
      resume();
      // `fresh: false` marks a request as a retry. The first retry finds `a` changed, so its check
      // would fail. The second finds the old values restored, so it could write again.
      expect(await commit(sim, 'n2', update, { fresh: false })).toBe('applied');
      expect(await commit(sim, 'n3', transactionOf(sim, { a: 'old', b: 'old' }))).toBe('applied');
      expect(await commit(sim, 'n2', update, { fresh: false })).toBe('applied');
      expect(await readSettled(sim)).toEqual(OLD);
    }));

  test("that overtakes the first attempt's stage commits, and the stage does not apply again", () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      const resume = pauseRecovery();
      const stages = holdBack(sim, 'stage', 'n2 n3');
      const first = commit(sim, 'n1', update);
      await sim.until(() => stagedOn(sim) === 'n1');
      expect(await commit(sim, 'n2', update, { fresh: false })).toBe('applied');
      const findVersion = async () => {
        const { record } = await execute(sim, 'n2', 'get', update.firstKey, NO_BYTES);
        return changedVersionOf(record as Uint8Array);
      };
      const version = await findVersion();
      expect(await stages.deliver()).toMatchObject([{ kind: 'refused' }, { kind: 'refused' }]);
      resume();
      expect([await first, await readSettled(sim), await findVersion()]).toEqual([
        'applied',
        NEW,
        version,
      ]);
    }));
});

testSafeguard('a stage that arrives after an abort does not commit', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      const stages = holdBack(sim, 'stage');
      const result = commit(sim, 'n1', update);
      await sim.until(() => stages.calls.length === 3);
      expect(await outcomeOf(sim, 'n2', update)).toBe('never');
      await stages.deliver();
      return [await result, await readSettled(sim)];
    }),
  expected: ['never', OLD],
  defect: 'a replica votes after a round on the decision',
  // `hasSeenNoRound` refuses the vote if the replica has a promise or decision for the transaction.
  plant: () => around(StageGroup, 'hasSeenNoRound', () => true),
  resultWithDefect: ['applied', NEW],
});

testSafeguard(
  'a transaction with only a majority of votes is aborted if an abort preempts its decision',
  {
    play: () =>
      onNodes('abc', async (sim) => {
        const update = await setUpUpdate(sim);
        holdBack(sim, 'stage', 'n3');
        const [accepts, releases] = [holdBack(sim, 'accept'), holdBack(sim, 'release')];
        const result = commit(sim, 'n1', update);
        // n1 sends its decision to all three nodes: as an accept, or with the defect as a release.
        await sim.until(() => accepts.calls.length + releases.calls.length === 3);
        expect(stagedOn(sim)).toBe('n1 n2');
        accepts.stop();
        releases.stop();
        // n2 refuses calls for the decision's key. So the query's round sees only n1's stage, which
        // is no majority, and aborts.
        const { all: refusing } = refusals();
        refusing.add('n2 decision');
        expect(await outcomeOf(sim, 'n3', update)).toBe('never');
        refusing.clear();
        await accepts.deliver();
        return result;
      }),
    expected: 'never',
    defect: 'a majority of votes commits without a decision',
    // The coordinator takes its two votes for a unanimous vote, which commits without a round.
    plant: () => around(StageVotes, 'collect', (collect) => collect().then(() => 'unanimous')),
    resultWithDefect: 'applied',
  },
);

testSafeguard(
  'of two transactions that each check the key that the other writes, only one commits',
  {
    play: () =>
      onNodes('abc', async (sim) => {
        await setUpUpdate(sim);
        const stages = holdBack(sim, 'stage');
        const results = [
          commit(sim, 'n1', transactionOf(sim, { a: 'new' }, { b: 'old' })),
          commit(sim, 'n2', transactionOf(sim, { b: 'new' }, { a: 'old' })),
        ];
        // Two transactions, with three replicas each.
        await sim.until(() => stages.calls.length === 6);
        await stages.deliver();
        return (await Promise.all(results)).map(String).sort();
      }),
    expected: ['applied', 'lost'],
    defect: 'a stage does not lock its keys',
    // A replica looks for another stage on the key with `findLock` before it votes.
    plant: () => around(StageTable, 'findLock', () => undefined),
    resultWithDefect: ['applied', 'applied'],
  },
);

function delayAllLinks(sim: SimCluster, { ms }: { ms: number }): void {
  const hosts = [0, 1, 2];
  for (const from of hosts) for (const to of hosts) sim.world.network.delay(from, to, ms);
}

test('three coordinators that split the votes fall back to intents, and one of them commits', () =>
  onNodes('abc', async (sim) => {
    // The result of each coordinator's vote. `refused` makes it fall back to intents.
    const verdicts: Promise<string>[] = [];
    around(StageVotes, 'collect', (collect) => (verdicts[verdicts.length] = collect()));
    // With a delay, each replica gets its own node's stage first, and refuses the other two.
    delayAllLinks(sim, { ms: 2 });
    const results = await Promise.all(
      ALL.map((id) => commit(sim, id, transactionOf(sim, { a: id, b: id }, { a: undefined }))),
    );
    expect(await Promise.all(verdicts)).toEqual(['refused', 'refused', 'refused']);
    const winners = ALL.filter((_, index) => results[index] === 'applied');
    // Both keys hold the winner's node id. The lengths match only if there is exactly one winner.
    expect(await readSettled(sim)).toEqual([...winners, ...winners]);
  }));

testSafeguard(
  "a check fails even if the coordinator's replica has missed the write that makes it fail",
  {
    play: () =>
      onNodes('abc', async (sim) => {
        const update = await setUpUpdate(sim);
        await sim.store(['n2', 'n3'], 'a', 'missed');
        await sim.sleep(CLOCK_TICK_MS);
        return [await commit(sim, 'n1', update), await readSettled(sim)];
      }),
    expected: ['lost', ['missed', 'old']],
    defect: 'replicas vote despite a newer record',
    // `mayLock` refuses the vote if the replica has a newer record than the coordinator has read.
    plant: () => around(StageGroup, 'mayLock', () => true),
    resultWithDefect: ['applied', NEW],
  },
);

test('a plain write with an older version is not lost if a stage only checks its key', () =>
  onNodes('abc', async (sim) => {
    // Only the id is used, as a version between those of the old values and of the stage.
    const { id: version } = await setUpUpdate(sim);
    await sim.sleep(CLOCK_TICK_MS);
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new' }, { b: 'old' }));
    resume();
    const { code } = await execute(
      sim,
      'n2',
      'put',
      Buffer.from('b'),
      // `version` overrides the time 0.
      recordAt('b', 'put', 0, { version }),
    );
    expect([code, await readSettled(sim)]).toEqual([undefined, ['new', 'put']]);
  }));

test.each([3_600_000, -3_600_000])(
  'a replica that is quarantined for a skew of %i ms recovers its stage',
  (skewMs) =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), 'n3');
      // n3 must release its stage although its clock is an hour off.
      sim.machine('n3').clock.setSkew(skewMs);
      await sim.until(() => sim.node('n3').clockWatch.quarantined());
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
    }),
);

test('after the network slows down, replicas soon stop recovering the stages of a healthy coordinator', () =>
  onNodes('abc', async (sim) => {
    let recoveries = 0;
    around(StageRecovery, 'recover', (recover, given) => (recoveries++, recover(...given)));
    delayAllLinks(sim, { ms: 30 });
    for (let i = 0; i < 20; i++) {
      // The first ten commits let the replicas learn the new response times.
      if (i === 10) recoveries = 0;
      await commit(sim, 'n1', transactionOf(sim, { [i]: '' }));
    }
    expect(recoveries).toBe(0);
  }));
