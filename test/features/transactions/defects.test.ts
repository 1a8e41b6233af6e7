// Each of `CASES` is a scene that tests one rule of commits through intents. The scene records what
// clients see, and laws.ts checks that history against *laws*, such as `serializable`. All laws
// must hold with the real code, and one law must be broken when the case's defect is planted.
//
// The laws: `serializable` (some serial order explains all results), `atomic-commit` (a commit
// takes effect fully and as reported, or not at all), `commits-visible` (reads see an acknowledged
// commit) and `atomic-backup` (a backup has all of a transaction or none of it).
//
// `around` replaces a method until the test ends. Each `pause…` function returns a gate that pauses
// the next commit at that step. After `refusing.all.add('n3 a')`, n3 refuses all calls for the key
// `a`, and with `refusing.writes` only writes. `decision` stands for any decision's key.
// `withoutStages` forces intents, `withoutEarlyResolution` also resolves them only after the
// decision, and `withoutSettling` turns off the cleanup of abandoned transactions. A decision of
// the kind `applied` is a commit, and lists no keys once it has been deleted.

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
  pauseAfterDecision,
  around,
  pauseBeforeDecision,
  Gate,
  pauseWhenHalfApplied,
  pauseAndLoseResponse,
  refusals,
  withoutEarlyResolution,
  withoutHedging,
  withoutSettling,
  withoutStages,
} from './interference.js';
import { RecordedTransactions } from './recorded-transactions.js';
import type { Law } from '../../sim/check/laws.js';

/** The time after which tombstone GC has dropped a deleted decision. */
const FORGOTTEN_MS = 3_000;

/** The actions from which scenes are built. They use the keys `a` and `b`, and are all recorded. */
class SceneActions {
  readonly log = new RecordedTransactions();
  readonly refusing = refusals();
  readonly backups: SimBackups;

  constructor(
    readonly sim: SimCluster,
    readonly kv: Kv<string>,
  ) {
    this.backups = new SimBackups(sim.world);
  }

  /**
   * Starts a commit, and runs `meanwhile` while `gate` pauses it. Then lets the commit finish, and
   * reads both keys. The commit expects the keys in `checks` to be absent.
   */
  async commitWithPause(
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
    this.stopRefusing();
    gate.open();
    await committing;
    await this.readBoth();
  }

  stopRefusing(): void {
    this.refusing.all.clear();
    this.refusing.writes.clear();
  }

  async readBoth(): Promise<void> {
    for (const key of ['a', 'b']) await this.log.get(this.kv.with({ timeoutMs: 600 }), key);
  }

  /** Writes `a` at QUORUM with a later version than its intent, and reads both keys. */
  async writeOverIntent(): Promise<void> {
    await this.sim.sleep(150);
    await this.log.put(this.kv, 'a', 'QUORUM');
    await this.readBoth();
  }

  /**
   * Writes the key at ONE, on n3, which has missed the intent. The write does not get to the others,
   * whose intent would make its coordinator complete it in a round.
   */
  async writeWhereIntentIsMissing(key: string): Promise<void> {
    await this.sim.sleep(150);
    this.stopRefusing();
    this.refusing.all.add(`n1 ${key}`).add(`n2 ${key}`);
    await this.log.put(this.kv, key, 'ONE');
    await this.sim.sleep(10);
    this.stopRefusing();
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
  scene(actions: SceneActions): Promise<void>;
}

const CASES: readonly Case[] = [
  {
    defect: 'a backup treats every intent as aborted',
    law: 'atomic-backup',
    plant: () =>
      around(ReplicaSnapshot, 'complete', (complete, [keys]) =>
        complete(keys, async () => ({ kind: 'aborted' })),
      ),
    scene: (actions) =>
      actions.commitWithPause(pauseWhenHalfApplied(), async () =>
        actions.backups.take(await actions.sim.connect()),
      ),
  },
  {
    defect: 'plain writes replace an intent',
    law: 'serializable',
    plant: () =>
      around(PromisedBallots, 'checkWrite', (judge, [call, holds]) =>
        judge(call, isPlainRecord(call.record) ? undefined : holds),
      ),
    scene: (actions) =>
      actions.commitWithPause(pauseBeforeDecision(), () => actions.writeOverIntent()),
  },
  {
    defect: 'a round ignores an intent below a newer plain write',
    law: 'serializable',
    plant: () => vi.spyOn(PrepareTally.prototype, 'records', 'get').mockReturnValue([]),
    async scene(actions) {
      actions.refusing.all.add('n3 a');
      await actions.commitWithPause(pauseBeforeDecision(), async () => {
        await actions.writeWhereIntentIsMissing('a');
        actions.refusing.all.add('n2 a');
        await actions.readBoth();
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
    async scene(actions) {
      actions.refusing.writes.add('n2 a').add('n3 a');
      await actions.commitWithPause(pauseBeforeDecision(), async () => {
        actions.stopRefusing();
        actions.refusing.all.add('n1 a');
        await actions.writeOverIntent();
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
    scene(actions) {
      withoutEarlyResolution();
      const forget = () => actions.sim.sleep(FORGOTTEN_MS).then(() => actions.readBoth());
      return actions.commitWithPause(pauseWhenHalfApplied(), forget);
    },
  },
  {
    defect: 'a write drops an intent without looking up the decision',
    law: 'serializable',
    plant: () => around(DecisionRounds, 'waitFor', async () => ABORTED),
    scene: (actions) =>
      actions.commitWithPause(pauseBeforeDecision(), () => actions.writeOverIntent()),
  },
  {
    defect: 'a key that is only checked is not locked',
    law: 'serializable',
    plant: () =>
      around(IntentCommits, 'placeIntent', async (place, [attempt, item], self) => {
        const result = await place(attempt, item);
        if (!item.write)
          await self.resolveIntents([item.key], attempt.id, { kind: 'aborted' }, attempt.request);
        return result;
      }),
    scene: (actions) =>
      actions.commitWithPause(
        pauseBeforeDecision(),
        () => actions.writeOverIntent(),
        /* checks */ ['a'],
        /* writes */ ['b'],
      ),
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
    defect: 'a retry ignores the tombstone of a decision',
    law: 'atomic-commit',
    plant: () =>
      around(DecisionRounds, 'decide', async (decide, given) => {
        const decision = await decide(...given);
        return decision.kind === 'applied' && decision.keys.length === 0
          ? given[1].proposed
          : decision;
      }),
    // The retry comes after the decision is deleted.
    scene: (actions) =>
      actions.commitWithPause(
        pauseAndLoseResponse(),
        () => actions.sim.sleep(100).then(() => actions.readBoth()),
        /* checks */ [],
      ),
  },
  {
    defect: 'a LINEARIZABLE read does not look up the decision of an intent',
    law: 'serializable',
    plant: () => around(DecisionRounds, 'read', async () => undefined),
    scene: (actions) => actions.commitWithPause(pauseWhenHalfApplied(), () => actions.readBoth()),
  },
  {
    defect: 'a read treats a forgotten transaction as aborted',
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
    async scene(actions) {
      // A read of `b` finds the intent, and is paused until the decision has been forgotten.
      const looking = new Gate();
      around(DecisionRounds, 'read', (read, given) => looking.pass().then(() => read(...given)));
      let reading = Promise.resolve();
      await actions.commitWithPause(pauseWhenHalfApplied(), async () => {
        await actions.log.get(actions.kv, 'a');
        reading = actions.log.get(actions.kv, 'b');
        await actions.sim.until(() => looking.isReached);
      });
      await actions.sim.sleep(FORGOTTEN_MS);
      looking.open();
      await reading;
    },
  },
  {
    defect: 'a retry treats a forgotten transaction as aborted',
    law: 'atomic-commit',
    plant: () =>
      around(IntentCommits, 'finish', (finish, [key, decision, scope]) =>
        finish(key, decision.kind === 'forgotten' ? ABORTED : decision, scope),
      ),
    scene: (actions) =>
      actions.commitWithPause(pauseAndLoseResponse(), () => actions.sim.sleep(FORGOTTEN_MS)),
  },
  {
    defect: 'a decision is believed before it is chosen',
    law: 'atomic-commit',
    plant: (sim) =>
      around(DecisionRounds, 'read', async (_, [key]) =>
        decodeDecision(key, sim.machine('n1').disk.holds(recordKey(key))),
      ),
    async scene(actions) {
      // Only n1 accepts the commit, so it is not chosen. The retry then decides without n1.
      actions.refusing.all.add('n2 decision').add('n3 decision');
      const gate = pauseAndLoseResponse();
      await actions.commitWithPause(gate, async () => {
        await actions.readBoth();
        actions.stopRefusing();
        actions.refusing.all.add('n1 decision');
        gate.open();
        await actions.sim.sleep(200);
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
    async scene(actions) {
      withoutStages();
      around(IntentCommits, 'deleteDecision', async () => {});
      // Of two records with the same ballot, the second wins only half of the time, so repeat.
      for (let i = 0; i < 12; i++)
        await actions.commitWithPause(
          pauseAndLoseResponse(),
          () => actions.readBoth(),
          /* checks */ [],
        );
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
    scene: (actions) =>
      actions.commitWithPause(pauseWhenHalfApplied(), async () => {
        await actions.log.put(actions.kv, 'b', 'LINEARIZABLE');
        await actions.sim.sleep(300);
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
    async scene(actions) {
      withFastClock();
      const gate = pauseAfterDecision();
      await actions.commitWithPause(gate, () =>
        actions.log.put(actions.kv, 'b', 'LINEARIZABLE').then(() => actions.readBoth()),
      );
    },
  },
  {
    defect: 'a rebuild ignores an intent below a newer plain write',
    law: 'serializable',
    plant: () => around(MissedIntents, 'buildMergedRecords', async () => []),
    async scene(actions) {
      const { sim, kv } = actions;
      withFastClock();
      const gate = pauseAfterDecision();
      actions.refusing.all.add('n3 b');
      const [order] = computeCoordinatorOrder(createPlacement(kv.cluster().members, 3));
      // Of the two replicas with the intent, the one that does not coordinate loses its disk.
      const [kept, lost] = order?.[0] === 0 ? ['n1', 'n2'] : ['n2', 'n1'];
      await actions.commitWithPause(gate, async () => {
        await actions.writeWhereIntentIsMissing('b');
        const machine = sim.machine(lost);
        machine.crash(/* powerLoss */ true);
        machine.disk.restore(new SortedEntries(), 'intact');
        machine.start();
        await sim.until(() => machine.node?.replica.connected === true);
        await sim.sleep(1_000);
        actions.refusing.all.add(`${kept} b`);
        await actions.readBoth();
      });
    },
  },
];

function findBrokenLaws(one: Case, { isPlanted }: { isPlanted: boolean }): Promise<string[]> {
  // Tombstones are dropped quickly, and anti-entropy never repairs what a scene sets up.
  const tempo = { horizonLagMs: 1_500, horizonEveryMs: 300, antiEntropyMs: 3_600_000 };
  return withSimCluster(3, tempo, async (sim) => {
    withoutSettling();
    if (isPlanted) one.plant(sim);
    const actions = new SceneActions(sim, (await sim.connect()).with({ timeoutMs: 40_000 }));
    await one.scene(actions);
    return actions.log.judge(actions.backups.taken).map(({ law }) => law);
  });
}

describe.each(CASES)('the scene for the defect $defect', (one) => {
  test('breaks no law without that defect', async () => {
    withoutHedging();
    expect(await findBrokenLaws(one, { isPlanted: false })).toEqual([]);
  });

  test('breaks no law without that defect if a hedged attempt overtakes the paused one', async () => {
    expect(await findBrokenLaws(one, { isPlanted: false })).toEqual([]);
  });

  test(`breaks the law ${one.law} with that defect planted`, async () => {
    letDefectPassAssertions();
    withoutHedging();
    expect(await findBrokenLaws(one, { isPlanted: true })).toContain(one.law);
  });
});
