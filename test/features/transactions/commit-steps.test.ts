// Checks the order of the steps of one commit through intents. There are no replicas: a stub for
// `KeyOperations.writeStep` answers each Paxos round as a `Script` says, and records the step.
//
// The recorded steps are `propose KIND` for a round on the decision, `apply KEY` and `drop KEY` for
// resolving an intent as committed or aborted, and `delete` for deleting the decision. "with
// prepare" marks a round that cannot skip the prepare phase.
//
// A commit's result is `applied`, `lost` (a check failed) or `never` (it was aborted). Times are
// milliseconds from the start of the test.

import { describe, expect, test } from 'vitest';
import type { CoordinatorContext } from '../../../src/coordinator/context.js';
import type { StepOptions } from '../../../src/coordinator/paxos/linear-task.js';
import type { Operation } from '../../../src/coordinator/request.js';
import { StageReleases } from '../../../src/coordinator/transactions/stages/stage-releases.js';
import { CommitDispatcher } from '../../../src/coordinator/transactions/commit-dispatcher.js';
import { DecisionRounds } from '../../../src/coordinator/transactions/decision-rounds.js';
import { KeyOperations } from '../../../src/coordinator/transactions/key-operations.js';
import { MultiStepRequest } from '../../../src/coordinator/transactions/multi-step-request.js';
import { KvError } from '../../../src/core/errors.js';
import { DELETE_DECISIONS_MS } from '../../../src/core/load/tuning.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import {
  compareVersions,
  encodeVersion,
  readVersion,
  ZERO_VERSION,
} from '../../../src/core/records/version.js';
import {
  ABORTED,
  isDeletedCommit,
  proposeDecision,
  type Decision,
} from '../../../src/core/transactions/decision.js';
import { encodeIntent } from '../../../src/core/transactions/intents/intent.js';
import { decodeFound, type TransactionItem } from '../../../src/core/transactions/transaction.js';
import { DEFAULT_CALL_OPTIONS, type NodeResponse } from '../../../src/io/messages/link.js';
import { bytes, NO_BYTES, recordAt, versionAt } from '../../unit/coordinator/fixture.js';
import { ScriptedCluster } from '../../unit/coordinator/scripted-cluster.js';

/** The transaction deletes `a`, puts `b`, and reads `c`. */
const ITEMS: readonly TransactionItem[] = [
  { key: bytes('a'), expect: NO_BYTES, write: { kind: 'delete' } },
  { key: bytes('b'), expect: NO_BYTES, write: { kind: 'put', value: bytes('new') } },
  { key: bytes('c'), expect: NO_BYTES, write: undefined },
];

interface Script {
  /** By key: the time of the ballot that places its intent, or why it gets none. */
  readonly keys?: Readonly<Record<string, number | 'check-failed' | 'error'>>;
  /** A decision that was chosen before this attempt proposes its own. */
  readonly earlierDecision?: Decision;
  readonly isRetry?: boolean;
  /** The tombstone GC horizon, in milliseconds from now. */
  readonly horizonMs?: number;
  /** How far the wall clock jumps ahead while the intents are placed. */
  readonly clockJumpMs?: number;
  readonly isCanceled?: boolean;
}

const MAX_DRIFT_MS = 500;

/**
 * Commits ITEMS against scripted rounds. Returns the response, and the steps that follow the
 * placing of the intents.
 */
async function commit(script: Script) {
  const cluster = await ScriptedCluster.start({ replicas: 1 });
  const { clock } = cluster.context;
  const horizon = script.horizonMs === undefined ? ZERO_VERSION : versionAt(script.horizonMs);
  let jumpedMs = 0;
  const context: CoordinatorContext = {
    ...cluster.context,
    maxDriftMs: MAX_DRIFT_MS,
    clock: { monotonicMs: () => clock.monotonicMs(), wallMs: () => clock.wallMs() + jumpedMs },
    horizonOf: () => encodeVersion(horizon),
  };
  const steps: string[] = [];
  const keyOperations = new KeyOperations(context, cluster.rounds);
  keyOperations.writeStep = async (
    key,
    { step, resolved, firstBallot }: StepOptions,
    { deadlineMs },
  ) => {
    expect(deadlineMs).toBeGreaterThan(clock.monotonicMs());
    const name = Buffer.from(key).toString();
    const how = firstBallot ? '' : ' with prepare';
    if (step.kind === 'place') {
      jumpedMs = script.clockJumpMs ?? 0;
      if (script.isCanceled) request.cancel();
      const result = script.keys?.[name] ?? 0;
      if (result === 'error') throw new KvError('NO_QUORUM', 'no replica answered');
      if (result === 'check-failed') return recordAt(name, 'other', 0);
      return recordAt(name, 'old', result, {
        intent: encodeIntent(step.intent, versionAt(result)),
      });
    }
    if (step.kind === 'decide') {
      steps.push(isDeletedCommit(step.proposed) ? 'delete' : `propose ${step.proposed.kind}${how}`);
      const prepared = {
        record: undefined,
        horizon,
        ballot: versionAt(1),
        nowMs: 0,
        maxAcceptedWallMs: 0,
      };
      return proposeDecision(
        key,
        { ...step, proposed: script.earlierDecision ?? step.proposed },
        prepared,
      );
    }
    for (const { kind } of resolved?.values() ?? [])
      steps.push(kind === 'committed' ? `apply ${name}${how}` : `drop ${name}`);
    return undefined;
  };
  const answers: NodeResponse[] = [];
  const operation: Operation = {
    kind: 'commit',
    key: bytes('a'),
    record: recordAt('a', '', -1),
    options: { ...DEFAULT_CALL_OPTIONS, level: 'LINEARIZABLE' },
    deadlineMs: clock.monotonicMs() + 1_000,
    fresh: !script.isRetry,
    onResponse: (answer) => void answers.push(answer),
  };
  const request = new MultiStepRequest(context, operation);
  const commits = new CommitDispatcher(
    context,
    keyOperations,
    new DecisionRounds(context, keyOperations),
    new StageReleases(context),
  );
  await request.run(() => commits.commit(request, { items: ITEMS, startedWallMs: 0 }));
  await cluster.time.advance(2 * DELETE_DECISIONS_MS);
  expect(answers).toHaveLength(1);
  return { answer: answers[0] as NodeResponse, steps: steps.join(', '), counts: commits.counts };
}

describe('an attempt that places all its intents', () => {
  test.each(['a', 'b', 'c'])(
    'commits above the highest ballot, which is on key %s',
    async (key) => {
      const { answer } = await commit({ keys: { [key]: 300 } });
      expect(answer).toMatchObject({ result: RESULT_CODES.applied });
      const version = readVersion(answer.version as Uint8Array, 0);
      expect(compareVersions(version, versionAt(300))).toBeGreaterThan(0);
    },
  );

  test('decides and resolves without a prepare, and returns only the keys that it reads', async () => {
    const { answer, steps, counts } = await commit({});
    expect(steps).toBe('propose applied, apply a, apply b, apply c, delete');
    expect(decodeFound(answer.record)).toEqual([undefined, undefined, recordAt('c', 'old', 0)]);
    expect(counts).toEqual({ committed: 1, lost: 0, aborted: 0 });
  });

  // `isLost` marks an abort that was caused by a failed check.
  test.each([ABORTED, { kind: 'aborted', isLost: true } as const])(
    'drops its intents if the transaction is already decided as %j',
    async (earlierDecision) => {
      expect(await commit({ earlierDecision, isRetry: true })).toMatchObject({
        answer: { result: RESULT_CODES.never },
        steps: 'propose applied with prepare, drop a, drop b, drop c',
        counts: { committed: 0, lost: 0, aborted: 1 },
      });
    },
  );

  test('aborts if the clock has jumped by more than the allowed drift', async () => {
    expect((await commit({ clockJumpMs: MAX_DRIFT_MS })).answer.result).toBe(RESULT_CODES.applied);
    expect((await commit({ clockJumpMs: MAX_DRIFT_MS + 1 })).answer.result).toBe(
      RESULT_CODES.never,
    );
  });

  test('aborts if it was canceled, because its caller has been told that it had no effect', async () => {
    expect(await commit({ isCanceled: true })).toMatchObject({
      answer: { code: 'CANCELLED', outcome: 'none' },
      steps: 'drop a, drop b, drop c, propose aborted with prepare',
    });
  });

  test('is reported as forgotten if the horizon is above its id, unless it is fresh and the horizon is further ahead than any clock may be', async () => {
    const horizonMs = MAX_DRIFT_MS + 1;
    const forgotten = { code: 'REFUSED', outcome: 'unknown' };
    expect((await commit({ horizonMs })).answer.result).toBe(RESULT_CODES.applied);
    expect((await commit({ horizonMs, isRetry: true })).answer).toMatchObject(forgotten);
    expect((await commit({ horizonMs: MAX_DRIFT_MS })).answer).toMatchObject(forgotten);
  });
});

describe('an attempt that cannot place an intent', () => {
  test('reports the first failed check, even if another round failed', async () => {
    const { answer, steps, counts } = await commit({
      keys: { a: 'error', b: 'check-failed', c: 'check-failed' },
    });
    expect(answer.result).toBe(RESULT_CODES.lost);
    expect(decodeFound(answer.record)).toEqual([undefined, recordAt('b', 'other', 0), undefined]);
    expect(steps).toBe('propose aborted with prepare, drop a');
    expect(counts).toEqual({ committed: 0, lost: 1, aborted: 0 });
  });

  test('reports the error of a failed round, with no effect', async () => {
    expect(await commit({ keys: { b: 'error' } })).toMatchObject({
      answer: { code: 'NO_QUORUM', outcome: 'none' },
      counts: { committed: 0, lost: 0, aborted: 1 },
    });
  });

  test('reports success if an earlier attempt has committed', async () => {
    const earlierDecision = { kind: 'applied', version: versionAt(7), keys: [] } as const;
    expect(await commit({ keys: { a: 'check-failed' }, earlierDecision })).toMatchObject({
      answer: { result: RESULT_CODES.applied, version: encodeVersion(versionAt(7)) },
      steps: 'drop b, drop c, propose aborted with prepare',
    });
  });
});
