import { toHex, NO_BYTES } from '../../../core/bytes.js';
import { maxAcceptedWallMs } from '../../../core/clocks/hlc.js';
import type { KvError } from '../../../core/errors.js';
import { isThorough, invariant } from '../../../core/invariant.js';
import { decodeExpectation } from '../../../core/paxos/expectation.js';
import { partitionOf } from '../../../core/cluster/placement.js';
import { hashKey } from '../../../core/cluster/key-groups.js';
import { horizonVersion } from '../../../core/records/horizon.js';
import { hasIntent, versionOf } from '../../../core/records/record.js';
import {
  compareVersions,
  higherVersion,
  ZERO_VERSION,
  type Version,
} from '../../../core/records/version.js';
import {
  ABORTED,
  readTransactionId,
  isDeletedCommit,
  type Decision,
} from '../../../core/transactions/decision.js';
import {
  decodeIntent,
  attemptOf,
  deriveOutcome,
  withoutIntent,
  type AttemptOutcome,
} from '../../../core/transactions/intents/intent.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { DELETE_DECISIONS_MS, LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import type { NodeResponse } from '../../../io/messages/link.js';
import type { CoordinatorContext, RequestScope } from '../../context.js';
import { createVersionAbove } from '../../paxos/ballots.js';
import type { AlmostChosen } from '../../paxos/linear-task.js';
import { routeOf } from '../../peers/routes.js';
import {
  attachRecords,
  buildDecisionResponse,
  isRead,
  type Attempt,
  type AttemptCounts,
} from '../attempt.js';
import type { DecisionRounds } from '../decision-rounds.js';
import type { KeyOperations } from '../key-operations.js';
import { DelayedBatch } from './delayed-batch.js';
import { asKvError, type MultiStepRequest } from '../multi-step-request.js';
import { WriterIds } from '../writer-ids.js';

const CLEANUP_TIMEOUT_MS = 2 * LONG_SILENCE_MS;

/** A decision to commit. */
type Applied = Extract<Decision, { kind: 'applied' }>;

interface IntentAttempt extends Attempt {
  /** The random writer id that marks this attempt's intents and commit version, in hexadecimal. */
  readonly id: string;
  /** Normally undefined. It is set only after a clock fault: see `#findEarlierHorizon`. */
  readonly earlierHorizon: Version | undefined;
}

/** The result of trying to place an intent on one key. `record` is what a majority accepted. */
type IntentResult =
  | { readonly kind: 'placed'; readonly record: Uint8Array }
  | { readonly kind: 'check-failed'; readonly record: Uint8Array }
  /** The round failed. Some replicas may hold the intent nevertheless. */
  | { readonly kind: 'error'; readonly error: KvError };

/**
 * Commits a transaction through intents, in four steps that are each made of Paxos rounds:
 *
 * 1. `placeIntent` places an intent on every key. It locks the key and holds the new value.
 * 2. `#commitAt` or `#abort` writes the decision to a record of its own. This is the commit point.
 * 3. `resolveIntents` turns the intents into values. Then the client gets its response.
 * 4. `deleteDecision` deletes the decision in the background.
 *
 * If the coordinator dies, any node can continue from step 2 with `finishOrAbort`.
 *
 * A Paxos round has two phases, prepare and accept. A round that is given a `firstBallot` tries
 * that ballot without a prepare, which saves a round trip. Each such use says why it is safe.
 *
 * Steps 2 and 3 can overlap, which saves another round trip. Say that of three replicas, only the
 * coordinator n1 has accepted the commit decision so far. The decision is then *almost chosen*. n1
 * already sends the values to n2 and n3, and each stores them only if it has accepted the decision
 * too. Together with n1 that is a majority, so only committed values are ever stored.
 *
 * `request.outcome` is what an error would tell the client: 'none' while the request has certainly
 * had no effect, and 'unknown' once it may have.
 */
export class IntentCommits {
  /** Batches the deletions of step 4. */
  readonly #deletes: DelayedBatch;
  readonly #writerIds: WriterIds;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly keyOperations: KeyOperations,
    private readonly decisions: DecisionRounds,
    private readonly counts: AttemptCounts,
  ) {
    this.#writerIds = new WriterIds(context.random);
    this.#deletes = new DelayedBatch(context, DELETE_DECISIONS_MS);
  }

  /** Runs steps 1 to 3, and returns the response for the client. */
  async commit({ request, items, startedWallMs, decisionKey }: Attempt): Promise<NodeResponse> {
    const { clock, maxDriftMs } = this.context;
    const writerId = this.#writerIds.next();
    const earlierHorizon = this.#findEarlierHorizon(request);
    const attempt = {
      id: toHex(writerId),
      request,
      items,
      startedWallMs,
      decisionKey,
      earlierHorizon,
    };
    const clockOffsetMs = clock.wallMs() - clock.monotonicMs();
    const results = await Promise.all(
      items.map((item) => this.placeIntent(attempt, item).catch(toErrorResult)),
    );

    // The commit version comes from this node's clock, and replicas do not check it for drift. So
    // abort if the clock has jumped ahead, or the keys would get versions in the future.
    const wallMs = clock.wallMs();
    const hasClockJumped = wallMs - clock.monotonicMs() > clockOffsetMs + maxDriftMs;
    if (
      !results.every((result) => result.kind === 'placed') ||
      !request.isInFlight ||
      hasClockJumped
    )
      return this.#abort(attempt, results);

    // The commit version becomes a ballot on every key, so it must exceed the ballots of all
    // intents.
    const intentRecords = results.map((result) => result.record);
    const highest = intentRecords.map(versionOf).reduce(higherVersion);
    return this.#commitAt(createVersionAbove(highest, wallMs, writerId), attempt, intentRecords);
  }

  /**
   * Step 1: evaluates the check of one key and, if it passes, adds the intent to the key's record.
   */
  async placeIntent(attempt: IntentAttempt, item: TransactionItem): Promise<IntentResult> {
    const { id, decisionKey: key, startedWallMs, request } = attempt;
    const intent = { decisionKey: key, attempt: id, startedWallMs, write: item.write };
    const step = { kind: 'place', intent, expect: decodeExpectation(item.expect) } as const;
    // If this round is preempted and retries, it may find its own intent on some replicas, and
    // would wait for that intent. `resolved` lists attempts whose outcome is known. Listing
    // this attempt as aborted makes the retry replace the intent.
    const resolved = new Map<string, AttemptOutcome>([[id, { kind: 'aborted' }]]);
    const options = { step, resolved, ballotMustExceed: readTransactionId(key) };
    const record = (await this.keyOperations.writeStep(item.key, options, request)) as Uint8Array;
    return { kind: hasIntent(record) ? 'placed' : 'check-failed', record };
  }

  /**
   * Step 2, if all intents are placed: proposes to commit. An earlier decision takes precedence.
   */
  async #commitAt(
    version: Version,
    attempt: IntentAttempt,
    intentRecords: readonly Uint8Array[],
  ): Promise<NodeResponse> {
    const { request, items, decisionKey: key, earlierHorizon } = attempt;
    invariant(request.isInFlight, 'a transaction would commit after its failure was reported');
    for (const record of intentRecords) {
      invariant(
        isThorough() ? decodeIntent(record)?.attempt === attempt.id : hasIntent(record),
        'a transaction would commit without locking all its keys',
      );
      invariant(
        compareVersions(version, versionOf(record)) > 0,
        'a transaction would commit below the ballot of one of its intents',
      );
    }
    const proposed = { kind: 'applied', version, keys: items.map((item) => item.key) } as const;
    // The transaction id is the lowest ballot that may decide, so it needs no prepare. But a ballot
    // must never carry two proposals, so only one attempt may use it. That is the attempt of a
    // fresh request, for which the client knows that no earlier attempt can take effect.
    const firstBallot = request.operation.fresh ? readTransactionId(key) : undefined;
    // From here on the commit may take effect, so the client will mark no retry as fresh.
    request.outcome = 'unknown';
    // Set if step 3 starts while the decision is almost chosen. Resolves to whether it succeeded.
    let earlyResolution: Promise<boolean> | undefined;
    const resolveEarly = (decision: AlmostChosen): void => {
      earlyResolution ??= this.#resolveEarly(decision, proposed, intentRecords, request);
    };
    const onAlmostChosen = firstBallot ? resolveEarly : undefined;
    const options = { proposed, firstBallot, earlierHorizon, onAlmostChosen };
    const decision = await this.decisions.decide(key, options, request);

    // The chosen decision may be an abort, or the commit of another attempt. Either way, this
    // attempt's intents are void.
    if (deriveOutcome(attempt.id, decision).kind === 'aborted') {
      this.#removeIntents(attempt, items);
      return this.yieldTo(decision, attempt);
    }
    this.counts.committed++;
    const reads = items.map((item, index) =>
      isRead(item) ? withoutIntent(item.key, intentRecords[index] as Uint8Array) : undefined,
    );
    const hasResolvedEarly = await earlyResolution;
    // Step 3 may skip the prepare only with the commit version as its ballot. A failed early start
    // has already used that ballot, and no ballot may be used twice.
    const maySkipPrepare = earlyResolution === undefined;
    const response = hasResolvedEarly
      ? this.#complete(key, decision as Applied)
      : await this.finish(key, decision, request, maySkipPrepare ? intentRecords : undefined);
    return attachRecords(response, attempt, reads);
  }

  /**
   * Starts step 3 while the decision is almost chosen, and resolves to whether all keys have their
   * values. Returns undefined, and starts nothing, unless all keys have the decision's replicas.
   */
  #resolveEarly(
    decision: AlmostChosen,
    { keys, version }: Applied,
    intentRecords: readonly Uint8Array[],
    scope: RequestScope,
  ): Promise<boolean> | undefined {
    const table = this.context.routes();
    if (
      !keys.every((key) =>
        routeOf(table, hashKey(key, this.context.keyGroups)).isEquivalentTo(decision.route),
      )
    )
      return undefined;
    const outcome = { kind: 'committed', version } as const;
    return this.resolveIntents(
      keys,
      attemptOf(version),
      outcome,
      scope,
      intentRecords,
      decision,
    ).then(
      () => true,
      (error: unknown) => {
        // This rethrows anything but a KvError.
        asKvError(error);
        return false;
      },
    );
  }

  /**
   * Step 2, if the attempt cannot commit: removes its intents and proposes to abort. The response
   * follows the chosen decision, because another attempt may have committed the transaction.
   */
  async #abort(attempt: IntentAttempt, results: readonly IntentResult[]): Promise<NodeResponse> {
    const { request, items, decisionKey: key, earlierHorizon } = attempt;
    invariant(request.outcome === 'none', 'the intents of a proposed commit would be removed');
    const failedCheck = results.find((result) => result.kind === 'check-failed');
    // In the statistics and in decisions, `lost` means that a check has failed.
    this.counts[failedCheck ? 'lost' : 'aborted']++;
    const itemsWith = (kind: IntentResult['kind']): TransactionItem[] =>
      items.filter((_, index) => results[index]?.kind === kind);
    // This need not wait for the decision. Intents apply only if the decision names their attempt,
    // and only `#commitAt`, which this attempt will never reach, proposes such a decision.
    this.#removeIntents(attempt, itemsWith('placed'));

    const proposed = { kind: 'aborted', isLost: failedCheck !== undefined } as const;
    const options = { proposed, earlierHorizon };
    // The intents of failed rounds are removed only after the decision. On a node that is cut off,
    // the removal would leave promises on the keys, which would block the client's next write.
    const decision = await this.decisions
      .decide(key, options, this.#createCleanupScope())
      .finally(() => this.#removeIntents(attempt, itemsWith('error')));
    if (decision.kind !== 'aborted') return this.finish(key, decision, request);

    const failedRound = results.find((result) => result.kind === 'error');
    if (failedRound && !failedCheck) throw failedRound.error;
    // One entry per item, which is set only for the first failed check.
    const found = results.map((result) => (result === failedCheck ? result.record : undefined));
    return attachRecords(await this.finish(key, proposed, request), attempt, found);
  }

  /** Responds for an attempt that the decision does not commit. */
  yieldTo(decision: Decision, { decisionKey, request }: Attempt): Promise<NodeResponse> {
    this.counts.aborted++;
    // Another attempt may have aborted because a check failed. This attempt cannot return the
    // record that failed the check, so it reports a plain abort.
    return this.finish(decisionKey, decision.kind === 'aborted' ? ABORTED : decision, request);
  }

  /** Finishes the transaction with this decision key, aborting it if it is still undecided. */
  async finishOrAbort(
    key: Uint8Array,
    scope: RequestScope,
    ballotMustExceed?: Version,
  ): Promise<NodeResponse> {
    const decision = await this.decisions.decide(
      key,
      { proposed: ABORTED, ballotMustExceed },
      scope,
    );
    return this.finish(key, decision, scope);
  }

  /**
   * Carries out a chosen decision, and returns the response for the client. All keys get their
   * values before the response, because reads below LINEARIZABLE do not look up decisions. Throws
   * REFUSED if tombstone GC may have dropped the decision. Passing `intentRecords`, the records
   * from step 1, lets step 3 skip the prepare.
   */
  async finish(
    key: Uint8Array,
    decision: Decision,
    scope: RequestScope,
    intentRecords?: readonly Uint8Array[],
  ): Promise<NodeResponse> {
    if (decision.kind !== 'applied') return buildDecisionResponse(decision);
    const { keys, version } = decision;
    const outcome = { kind: 'committed', version } as const;
    await this.resolveIntents(keys, attemptOf(version), outcome, scope, intentRecords);
    return this.#complete(key, decision);
  }

  /** Schedules step 4 once all keys have their values, and returns the response for the client. */
  #complete(key: Uint8Array, decision: Applied): NodeResponse {
    const { version } = decision;
    // Nothing is left to do if the decision is already a tombstone. `asKvError` ignores a failed
    // request, and rethrows any other error.
    if (!isDeletedCommit(decision))
      this.#deletes.add(() => void this.deleteDecision(key, version).catch(asKvError));
    return buildDecisionResponse(decision);
  }

  /**
   * Step 3: applies or drops the intents of an attempt on a majority of each key's replicas.
   *
   * Only the attempt that committed passes `intentRecords`, its records from step 1. The rounds
   * then use the commit version as their ballot, and skip the prepare. A prepare would find nothing
   * new: no lower ballot may apply an intent, so lower ballots can only have stored the same
   * records again.
   *
   * `almostChosen` is set if the decision still lacks one accept.
   */
  async resolveIntents(
    keys: readonly Uint8Array[],
    attemptId: string,
    outcome: AttemptOutcome,
    scope: RequestScope,
    intentRecords?: readonly Uint8Array[],
    almostChosen?: AlmostChosen,
  ): Promise<void> {
    invariant(
      !intentRecords || outcome.kind === 'committed',
      'an aborted attempt would skip a prepare',
    );
    const step = { kind: 'resolve' } as const;
    const resolved = new Map([[attemptId, outcome]]);
    const outcomeVersion = outcome.kind === 'committed' ? outcome.version : ZERO_VERSION;
    const firstBallot = intentRecords ? outcomeVersion : undefined;
    await Promise.all(
      keys.map((key, index) => {
        const options = {
          step,
          resolved,
          ballotMustExceed: outcomeVersion,
          firstBallot,
          // The key's current record, which the skipped prepare would have fetched.
          base: intentRecords?.[index],
          almostChosen,
        };
        return this.keyOperations.writeStep(key, options, scope);
      }),
    );
  }

  /**
   * Step 4: replaces the decision with a tombstone from which retries can still learn the outcome.
   * It needs no prepare, because the tombstone repeats the chosen decision, as any other round
   * would.
   */
  async deleteDecision(key: Uint8Array, version: Version): Promise<void> {
    const firstBallot = createVersionAbove(
      version,
      this.context.clock.wallMs(),
      this.#writerIds.next(),
    );
    // A commit decision that lists no keys is stored as a tombstone.
    const proposed = { kind: 'applied', version, keys: [] } as const;
    await this.decisions.decide(
      key,
      { proposed, firstBallot, isDeletion: true },
      this.#createCleanupScope(),
    );
  }

  /** Removes, in the background, the intents of an attempt that will never commit. */
  #removeIntents({ id }: IntentAttempt, items: readonly TransactionItem[]): void {
    const keys = items.map(({ key }) => key);
    const scope = this.#createCleanupScope();
    void this.resolveIntents(keys, id, { kind: 'aborted' }, scope).catch(asKvError);
  }

  /**
   * Handles a clock fault. If the tombstone GC horizon is above a transaction's id, the decision
   * may have been dropped, so the transaction is normally refused. Faulty clocks can move the
   * horizon into the future, and new transactions would then be refused too.
   *
   * Returns the horizon if it is implausibly far ahead and the request is fresh. No earlier attempt
   * has committed then, so this horizon cannot have dropped a decision, and may be ignored.
   */
  #findEarlierHorizon({ operation }: MultiStepRequest): Version | undefined {
    const { clock, maxDriftMs, horizonOf } = this.context;
    const { key, record, fresh } = operation;
    const horizon = horizonVersion(horizonOf(partitionOf(hashKey(key, this.context.keyGroups))));
    const plausibleMs = Math.max(
      maxAcceptedWallMs(clock.wallMs(), maxDriftMs),
      // The time in the transaction's id.
      versionOf(record).wallMs,
    );
    return fresh && horizon.wallMs > plausibleMs ? horizon : undefined;
  }

  /**
   * Creates a deadline for cleanup that may outlast the request. If the cleanup fails, the replicas
   * later do it themselves.
   */
  #createCleanupScope(): RequestScope {
    return {
      deadlineMs: this.context.clock.monotonicMs() + CLEANUP_TIMEOUT_MS,
      traceparent: NO_BYTES,
    };
  }
}

function toErrorResult(error: unknown): IntentResult {
  return { kind: 'error', error: asKvError(error) };
}
