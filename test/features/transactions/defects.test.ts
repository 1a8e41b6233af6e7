import { describe, expect, test, vi } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { computeCoordinatorOrder } from '../../../src/client/connection/discovery/coordinator-order.js';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { DecisionRounds } from '../../../src/coordinator/transactions/decision-rounds.js';
import { KeyOperations } from '../../../src/coordinator/transactions/key-operations.js';
import { TransactionCoordinator } from '../../../src/coordinator/transactions/transaction-coordinator.js';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import { PrepareTally } from '../../../src/core/paxos/round-tally.js';
import { hasIntent, isPlainRecord } from '../../../src/core/records/record.js';
import {
  ABORTED,
  decodeDecision,
  readTransactionId,
} from '../../../src/core/transactions/decision.js';
import { MissedIntents } from '../../../src/maintenance/bootstrap/missed-intents.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { ReplicaSnapshot } from '../../../src/replica/snapshots/replica-snapshot.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { SimBackups } from '../backup/sim-backups.js';
import { SortedEntries } from '../../sim/world/sorted-entries.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import {
  afterDecision,
  around,
  beforeDecision,
  Gate,
  halfApplied,
  losingAnswer,
  refusals,
  withoutEarlyResolution,
  withoutHedging,
  withoutSettling,
  withoutStages,
} from './interference.js';
import { RecordedTransactions } from './recorded-transactions.js';
import type { Law } from '../../sim/check/laws.js';

/** By then a horizon has dropped the tombstone of a decision. */
const FORGOTTEN_MS = 3_000;

/** One transaction on the keys `a` and `b`, which is stopped at some point while others go on. */
class Play {
  readonly log = new RecordedTransactions();
  readonly refusing = refusals();
  readonly backups: SimBackups;

  constructor(
    readonly sim: SimCluster,
    readonly kv: Kv<string>,
  ) {
    this.backups = new SimBackups(sim.world);
  }

  async stopped(
    gate: Gate,
    meanwhile: () => Promise<unknown>,
    checks = ['a'],
    writes = ['a', 'b'],
  ): Promise<void> {
    const committing = this.log.commit(
      this.kv,
      new Map(checks.map((key) => [key, undefined])),
      writes,
    );
    await this.sim.until(() => gate.isReached);
    await meanwhile();
    this.heal();
    gate.open();
    await committing;
    await this.readBoth();
  }

  heal(): void {
    this.refusing.all.clear();
    this.refusing.writes.clear();
  }

  async readBoth(): Promise<void> {
    for (const key of ['a', 'b']) await this.log.get(this.kv.with({ timeoutMs: 600 }), key);
  }

  /** Writes `a` with a later stamp than that of its intent. */
  async intrude(): Promise<void> {
    await this.sim.sleep(150);
    await this.log.put(this.kv, 'a', 'QUORUM');
    await this.readBoth();
  }

  /** Leaves a plain write on n3 alone, which has missed the intent. */
  async cover(key: string): Promise<void> {
    await this.sim.sleep(150);
    this.heal();
    await this.log.put(this.kv, key, 'ONE');
  }
}

/** The version of each transaction comes from a clock that is 400 ms ahead. */
function withFastClock(): void {
  around(DecisionRounds, 'decide', (decide, [key, { proposed, ...rest }, scope]) => {
    if (proposed.kind !== 'applied' || proposed.keys.length === 0)
      return decide(key, { proposed, ...rest }, scope);
    const version = { ...proposed.version, wallMs: proposed.version.wallMs + 400 };
    return decide(key, { proposed: { ...proposed, version }, ...rest }, scope);
  });
}

interface Case {
  readonly defect: string;
  readonly law: Law;
  plant(sim: SimCluster): unknown;
  scene(play: Play): Promise<void>;
}

const CASES: readonly Case[] = [
  {
    defect: 'a backup has the old value of each intent',
    law: 'atomic-backup',
    plant: () =>
      around(ReplicaSnapshot, 'complete', (complete, [keys]) =>
        complete(keys, async () => ({ kind: 'aborted' })),
      ),
    scene: (play) =>
      play.stopped(halfApplied(), async () => play.backups.take(await play.sim.connect())),
  },
  {
    defect: 'plain writes replace an intent',
    law: 'serializable',
    plant: () =>
      around(PromisedBallots, 'checkWrite', (judge, [call, holds]) =>
        judge(call, isPlainRecord(call.record) ? undefined : holds),
      ),
    scene: (play) => play.stopped(beforeDecision(), () => play.intrude()),
  },
  {
    defect: 'a round looks at the newest record alone',
    law: 'serializable',
    plant: () => vi.spyOn(PrepareTally.prototype, 'records', 'get').mockReturnValue([]),
    async scene(play) {
      play.refusing.all.add('n3 a');
      await play.stopped(beforeDecision(), async () => {
        await play.cover('a');
        play.refusing.all.add('n2 a');
        await play.readBoth();
      });
    },
  },
  {
    defect: 'a transaction commits before all its intents are chosen',
    law: 'serializable',
    plant: () =>
      around(Round, 'count', (on, [slot, answer], { record }) =>
        on(slot, hasIntent(record) ? { kind: 'applied' } : answer),
      ),
    async scene(play) {
      play.refusing.writes.add('n2 a').add('n3 a');
      await play.stopped(beforeDecision(), async () => {
        play.heal();
        play.refusing.all.add('n1 a');
        await play.intrude();
      });
    },
  },
  {
    defect: 'the decision is deleted before it is applied',
    law: 'serializable',
    plant: () =>
      around(IntentCommits, 'finish', async (finish, [key, decision, scope], self) => {
        if (decision.kind === 'applied') await self.deleteDecision(key, decision.version);
        return finish(key, decision, scope);
      }),
    scene(play) {
      withoutEarlyResolution();
      const forget = () => play.sim.sleep(FORGOTTEN_MS).then(() => play.readBoth());
      return play.stopped(halfApplied(), forget);
    },
  },
  {
    defect: 'a write drops an intent without asking',
    law: 'serializable',
    plant: () => around(DecisionRounds, 'waitFor', async () => ABORTED),
    scene: (play) => play.stopped(beforeDecision(), () => play.intrude()),
  },
  {
    defect: 'a checked key keeps no intent',
    law: 'serializable',
    plant: () =>
      around(IntentCommits, 'placeIntent', async (place, [attempt, part], self) => {
        const result = await place(attempt, part);
        if (!part.write)
          await self.resolveIntents([part.key], attempt.id, { kind: 'aborted' }, attempt.request);
        return result;
      }),
    scene: (play) => play.stopped(beforeDecision(), () => play.intrude(), ['a'], ['b']),
  },
  {
    defect: 'a commit is answered before it is applied',
    law: 'commits-visible',
    plant: (sim) =>
      around(
        IntentCommits,
        'resolveIntents',
        async (resolve, given) => void sim.sleep(50).then(() => resolve(...given)),
      ),
    async scene({ log, kv }) {
      withoutStages();
      await log.commit(kv, new Map(), ['a', 'b']);
      await log.get(kv, 'b', 'QUORUM');
    },
  },
  {
    defect: 'an answered id is not remembered',
    law: 'atomic-commit',
    plant: () =>
      around(DecisionRounds, 'decide', async (decide, given) => {
        const decision = await decide(...given);
        return decision.kind === 'applied' && decision.keys.length === 0
          ? given[1].proposed
          : decision;
      }),
    // The retry comes after the decision is deleted.
    scene: (play) =>
      play.stopped(losingAnswer(), () => play.sim.sleep(100).then(() => play.readBoth()), []),
  },
  {
    defect: 'a read takes an intent for the old value',
    law: 'serializable',
    plant: () => around(DecisionRounds, 'read', async () => undefined),
    scene: (play) => play.stopped(halfApplied(), () => play.readBoth()),
  },
  {
    defect: 'a read takes a forgotten transaction for aborted',
    law: 'serializable',
    plant: () =>
      around(
        TransactionCoordinator,
        'readPastIntent',
        async (readPastIntent, [intent, request], { keyOperations, decisions }) => {
          const old = await keyOperations.read(request.operation.key, request);
          return (await decisions.read(intent.decisionKey, request))
            ? readPastIntent(intent, request)
            : old;
        },
      ),
    async scene(play) {
      const looking = new Gate();
      around(DecisionRounds, 'read', (read, given) => looking.pass().then(() => read(...given)));
      let reading = Promise.resolve();
      await play.stopped(halfApplied(), async () => {
        await play.log.get(play.kv, 'a');
        reading = play.log.get(play.kv, 'b');
        await play.sim.until(() => looking.isReached);
      });
      await play.sim.sleep(FORGOTTEN_MS);
      looking.open();
      await reading;
    },
  },
  {
    defect: 'a retry takes a forgotten transaction for aborted',
    law: 'atomic-commit',
    plant: () =>
      around(IntentCommits, 'finish', (finish, [key, decision, scope]) =>
        finish(key, decision.kind === 'forgotten' ? ABORTED : decision, scope),
      ),
    scene: (play) => play.stopped(losingAnswer(), () => play.sim.sleep(FORGOTTEN_MS)),
  },
  {
    defect: 'a decision is believed before it is chosen',
    law: 'atomic-commit',
    plant: (sim) =>
      around(DecisionRounds, 'read', async (_, [key]) =>
        decodeDecision(key, sim.machine('n1').disk.holds(recordKey(key))),
      ),
    async scene(play) {
      play.refusing.all.add('n2 decision').add('n3 decision');
      const gate = losingAnswer();
      await play.stopped(gate, async () => {
        await play.readBoth();
        play.heal();
        play.refusing.all.add('n1 decision');
        gate.open();
        await play.sim.sleep(200);
      });
    },
  },
  {
    defect: 'a retry decides without a prepare',
    law: 'atomic-commit',
    plant: () =>
      around(DecisionRounds, 'decide', (decide, [key, proposed, scope]) =>
        decide(key, { ...proposed, firstBallot: readTransactionId(key) }, scope),
      ),
    async scene(play) {
      withoutStages();
      around(IntentCommits, 'deleteDecision', async () => {});
      // Of two records with one ballot, the second wins every other time.
      for (let i = 0; i < 12; i++) await play.stopped(losingAnswer(), () => play.readBoth(), []);
    },
  },
  {
    defect: 'values get a new ballot without a prepare',
    law: 'serializable',
    plant: (sim) =>
      around(KeyOperations, 'writeStep', (writeStep, [key, options, scope]) => {
        const firstBallot = options.base && { ...options.ballotMustExceed, wallMs: sim.wallMs };
        return writeStep(key, firstBallot ? { ...options, firstBallot } : options, scope);
      }),
    scene: (play) =>
      play.stopped(halfApplied(), async () => {
        await play.log.put(play.kv, 'b', 'LINEARIZABLE');
        await play.sim.sleep(300);
      }),
  },
  {
    defect: 'a ballot may be below the transaction that it builds on',
    law: 'serializable',
    plant: () =>
      around(TransactionCoordinator, 'waitFor', async (waitFor, given) => {
        const decision = await waitFor(...given);
        if (decision.kind !== 'applied') return decision;
        return { ...decision, version: { ...decision.version, wallMs: given[0].placedAt.wallMs } };
      }),
    async scene(play) {
      withFastClock();
      const gate = afterDecision();
      await play.stopped(gate, () =>
        play.log.put(play.kv, 'b', 'LINEARIZABLE').then(() => play.readBoth()),
      );
    },
  },
  {
    defect: 'a rebuild takes the newest record alone',
    law: 'serializable',
    plant: () => around(MissedIntents, 'buildMergedRecords', async () => []),
    async scene(play) {
      const { sim, kv } = play;
      withFastClock();
      const gate = afterDecision();
      play.refusing.all.add('n3 b');
      const [order] = computeCoordinatorOrder(createPlacement(kv.cluster().members, 3));
      const [kept, lost] = order?.[0] === 0 ? ['n1', 'n2'] : ['n2', 'n1'];
      await play.stopped(gate, async () => {
        await play.cover('b');
        const machine = sim.machine(lost);
        machine.crash(true);
        machine.disk.restore(new SortedEntries(), 'intact');
        machine.start();
        await sim.until(() => machine.node?.replica.connected === true);
        await sim.sleep(1_000);
        play.refusing.all.add(`${kept} b`);
        await play.readBoth();
      });
    },
  },
];

function brokenLaws(one: Case, isPlanted: boolean): Promise<string[]> {
  const tempo = { horizonLagMs: 1_500, horizonEveryMs: 300, antiEntropyMs: 3_600_000 };
  return withSimCluster(3, tempo, async (sim) => {
    withoutSettling();
    if (isPlanted) one.plant(sim);
    const play = new Play(sim, (await sim.connect()).with({ timeoutMs: 40_000 }));
    await one.scene(play);
    return play.log.judge(play.backups.taken).map(({ law }) => law);
  });
}

describe.each(CASES)('the scene for "$defect"', (one) => {
  test('keeps all laws', async () => {
    withoutHedging();
    expect(await brokenLaws(one, false)).toEqual([]);
  });

  test('keeps all laws when a hedge overtakes what was stopped', async () => {
    expect(await brokenLaws(one, false)).toEqual([]);
  });

  test(`breaks the law ${one.law} once that defect is planted`, async () => {
    letDefectPassAssertions();
    withoutHedging();
    expect(await brokenLaws(one, true)).toContain(one.law);
  });
});
