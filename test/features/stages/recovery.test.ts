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
  prepareUpdate,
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

describe('if the coordinator dies', () => {
  test.each([
    { zones: 'abc', voters: 'n1', values: OLD },
    { zones: 'abc', voters: 'n2', values: OLD },
    { zones: 'abc', voters: 'n1 n2', values: OLD },
    { zones: 'abc', voters: 'n2 n3', values: NEW },
    { zones: 'abc', voters: 'n1 n2 n3', values: NEW },
    { zones: 'abcde', voters: 'n1 n2 n3', values: OLD },
    { zones: 'abcde', voters: 'n2 n3 n4 n5', values: NEW },
  ])(
    'after the votes of $voters in $zones, the others decide for good',
    ({ zones, voters, values }) =>
      onNodes(zones, async (sim) => {
        const update = await prepareUpdate(sim);
        const others = sim.world.nodes.map(({ id }) => id).filter((id) => !voters.includes(id));
        const held = [
          holdBack(sim, 'stage', others.join(' ')),
          holdBack(sim, 'accept'),
          holdBack(sim, 'release'),
        ];
        void commit(sim, 'n1', update);
        await sim.sleep(15);
        expect(stagedOn(sim)).toBe(voters);
        sim.machine('n1').crash(true);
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
      const resume = await commitUnreleased(sim, await prepareUpdate(sim), ids);
      sim.machine('n1').crash(true);
      resume();
      expect(await read(sim, 'n3', KEYS)).toEqual(NEW);
    }),
  );

  test('after a commit through the decision, one voter is enough to finish it', () =>
    onNodes('abc', async (sim) => {
      holdBack(sim, 'stage', 'n3');
      const held = [holdBack(sim, 'accept', 'n3'), holdBack(sim, 'release')];
      expect(await commit(sim, 'n1', await prepareUpdate(sim))).toBe('applied');
      sim.machine('n1').crash(true);
      expect(stagedOn(sim)).toBe('n1 n2');
      for (const calls of held) calls.stop();
      expect(await read(sim, 'n3', KEYS)).toEqual(NEW);
    }));

  test('with a second node of five, the commit stands', () =>
    onNodes('abcde', async (sim) => {
      const resume = await commitUnreleased(sim, await prepareUpdate(sim), 'n1 n2 n3 n4 n5');
      for (const id of ['n1', 'n2']) sim.machine(id).crash(true);
      resume();
      expect(await read(sim, 'n3', KEYS)).toEqual(NEW);
    }));
});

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
      const resume = await commitUnreleased(sim, await prepareUpdate(sim));
      for (const id of ALL) sim.machine(id).crash(true);
      resume();
      for (const id of ALL) sim.machine(id).start();
      return readSettled(sim);
    }),
  expected: NEW,
  defect: 'promises do not report stages',
  plant: hideStages,
  harm: OLD,
});

testSafeguard('a query for the outcome finds a commit that exists only as stages', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await prepareUpdate(sim);
      const resume = await commitUnreleased(sim, update);
      const outcome = await outcomeOf(sim, 'n2', update);
      resume();
      return [outcome, await readSettled(sim)];
    }),
  expected: ['applied', NEW],
  defect: 'a guarded round goes on despite a stage',
  plant() {
    hideStages(({ isGuarded }) => isGuarded);
    hideStagesFromGuards();
  },
  harm: ['never', NEW],
});

test('kv.outcome reports the version of a commit that exists only as stages', () =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    pauseRecovery();
    holdBack(sim, 'release');
    const accepts = holdBack(sim, 'accept');
    const result = await kv.transaction().put('a', 'new').put('b', 'new').commit();
    await sim.sleep(10);
    accepts.stop();
    expect(stagedOn(sim)).toBe('n1 n2 n3');
    const version = result.committed && result.version;
    expect(await kv.outcome(result.requestId)).toEqual({ result: 'applied', version });
  }));

testSafeguard('a LINEARIZABLE read of the decision that needs a round keeps the commit', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await prepareUpdate(sim);
      pauseRecovery();
      const releases = holdBack(sim, 'release');
      const accepts = holdBack(sim, 'accept');
      expect(await commit(sim, 'n1', update)).toBe('applied');
      await sim.sleep(10);
      accepts.stop();
      // A replica in doubt refuses a read without a round.
      for (const id of ALL) await promiseOn(sim, id, update, true);
      const scope = { deadlineMs: sim.deadlineOn('n2'), traceparent: NO_BYTES };
      await sim.node('n2').coordinator.transactions.decisions.read(update.decisionKey, scope);
      await sim.sleep(10);
      await releases.deliver();
      return [await readSettled(sim), await outcomeOf(sim, 'n3', update)];
    }),
  expected: [NEW, 'applied'],
  defect: 'its round ignores stages',
  plant: hideStages,
  harm: [NEW, 'never'],
});

/** Leaves the promise of a round on the decision whose coordinator has died. */
function promiseOn(
  sim: SimCluster,
  on: string,
  { id, decisionKey: key }: Transaction,
  isInDoubt = false,
): Promise<void> {
  const ballot = encodeVersion({ ...id, logical: 1 });
  return sim.node(on).replica.promiseTransfer.install([{ key, ballot, isInDoubt }]);
}

test('a stage stays if a promise refuses its release, and is recovered', () =>
  onNodes('abc', async (sim) => {
    const update = await prepareUpdate(sim);
    const resume = pauseRecovery();
    const [releases, accepts] = [holdBack(sim, 'release'), holdBack(sim, 'accept')];
    expect(await commit(sim, 'n1', update)).toBe('applied');
    await sim.sleep(10);
    for (const id of ['n2', 'n3']) await promiseOn(sim, id, update);
    await releases.deliver();
    expect([stagedOn(sim), valueOn(sim, 'n2', 'a')]).toEqual(['n2 n3', 'old']);
    sim.machine('n1').crash(true);
    accepts.stop();
    resume();
    await sim.until(() => stagedOn(sim) === '');
    expect([await read(sim, 'n2', KEYS), await outcomeOf(sim, 'n2', update)]).toEqual([
      NEW,
      'applied',
    ]);
  }));

describe('a retry', () => {
  test('of a staged commit reports it, although its check fails by now, and writes nothing', () =>
    onNodes('abc', async (sim) => {
      const update = await prepareUpdate(sim);
      (await commitUnreleased(sim, update))();
      expect(await commit(sim, 'n2', update, { fresh: false })).toBe('applied');
      expect(await commit(sim, 'n3', transactionOf(sim, { a: 'old', b: 'old' }))).toBe('applied');
      expect(await commit(sim, 'n2', update, { fresh: false })).toBe('applied');
      expect(await readSettled(sim)).toEqual(OLD);
    }));

  test('that overtakes the stage commits alone', () =>
    onNodes('abc', async (sim) => {
      const update = await prepareUpdate(sim);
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
      const update = await prepareUpdate(sim);
      const stages = holdBack(sim, 'stage');
      const result = commit(sim, 'n1', update);
      await sim.until(() => stages.calls.length === 3);
      expect(await outcomeOf(sim, 'n2', update)).toBe('never');
      await stages.deliver();
      return [await result, await readSettled(sim)];
    }),
  expected: ['never', OLD],
  defect: 'a replica votes after a round on the decision',
  plant: () => around(StageGroup, 'hasSeenNoRound', () => true),
  harm: ['applied', NEW],
});

testSafeguard('a commit through the decision yields to an abort that preempts it', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await prepareUpdate(sim);
      holdBack(sim, 'stage', 'n3');
      const [accepts, releases] = [holdBack(sim, 'accept'), holdBack(sim, 'release')];
      const result = commit(sim, 'n1', update);
      await sim.until(() => accepts.calls.length + releases.calls.length === 3);
      expect(stagedOn(sim)).toBe('n1 n2');
      accepts.stop();
      releases.stop();
      const { all: refusing } = refusals();
      refusing.add('n2 decision');
      expect(await outcomeOf(sim, 'n3', update)).toBe('never');
      refusing.clear();
      await accepts.deliver();
      return result;
    }),
  expected: 'never',
  defect: 'the votes of a majority commit',
  plant: () => around(StageVotes, 'collect', (collect) => collect().then(() => 'unanimous')),
  harm: 'applied',
});

testSafeguard('of two coordinators that each check what the other writes, one commits', {
  play: () =>
    onNodes('abc', async (sim) => {
      await prepareUpdate(sim);
      const stages = holdBack(sim, 'stage');
      const results = [
        commit(sim, 'n1', transactionOf(sim, { a: 'new' }, { b: 'old' })),
        commit(sim, 'n2', transactionOf(sim, { b: 'new' }, { a: 'old' })),
      ];
      await sim.until(() => stages.calls.length === 6);
      await stages.deliver();
      return (await Promise.all(results)).map(String).sort();
    }),
  expected: ['applied', 'lost'],
  defect: 'a stage does not lock its keys',
  plant: () => around(StageTable, 'findLock', () => undefined),
  harm: ['applied', 'applied'],
});

test('three coordinators that split the votes go on through intents, and one commits', () =>
  onNodes('abc', async (sim) => {
    const verdicts: Promise<string>[] = [];
    around(StageVotes, 'collect', (collect) => (verdicts[verdicts.length] = collect()));
    for (const from of [0, 1, 2]) for (const to of [0, 1, 2]) sim.world.network.delay(from, to, 2);
    const results = await Promise.all(
      ALL.map((id) => commit(sim, id, transactionOf(sim, { a: id, b: id }, { a: undefined }))),
    );
    expect(await Promise.all(verdicts)).toEqual(['refused', 'refused', 'refused']);
    const winners = ALL.filter((_, index) => results[index] === 'applied');
    expect(await readSettled(sim)).toEqual([...winners, ...winners]);
  }));

testSafeguard('a coordinator that has missed a write does not pass a check', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await prepareUpdate(sim);
      await sim.store(['n2', 'n3'], 'a', 'missed');
      await sim.sleep(2);
      return [await commit(sim, 'n1', update), await readSettled(sim)];
    }),
  expected: ['lost', ['missed', 'old']],
  defect: 'replicas vote whatever they hold',
  plant: () => around(StageGroup, 'mayLock', () => true),
  harm: ['applied', NEW],
});

test('an older plain write that waits for a stage which only checks its key is not lost', () =>
  onNodes('abc', async (sim) => {
    const { id: version } = await prepareUpdate(sim);
    await sim.sleep(2);
    (await commitUnreleased(sim, transactionOf(sim, { a: 'new' }, { b: 'old' })))();
    const { code } = await execute(
      sim,
      'n2',
      'put',
      Buffer.from('b'),
      recordAt('b', 'put', 0, { version }),
    );
    expect([code, await readSettled(sim)]).toEqual([undefined, ['new', 'put']]);
  }));

test.each([3_600_000, -3_600_000])(
  'a replica that is quarantined for a skew of %i ms recovers its stage',
  (skewMs) =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await prepareUpdate(sim), 'n3');
      sim.machine('n3').clock.setSkew(skewMs);
      await sim.until(() => sim.node('n3').clockWatch.quarantined());
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
    }),
);

test('replicas soon stop recovering the stages of a coordinator whose link has become slower', () =>
  onNodes('abc', async (sim) => {
    let recoveries = 0;
    around(StageRecovery, 'recover', (recover, given) => (recoveries++, recover(...given)));
    for (const from of [0, 1, 2]) for (const to of [0, 1, 2]) sim.world.network.delay(from, to, 30);
    for (let i = 0; i < 20; i++) {
      if (i === 10) recoveries = 0;
      await commit(sim, 'n1', transactionOf(sim, { [i]: '' }));
    }
    expect(recoveries).toBe(0);
  }));
