import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS } from '../../core/limits.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { horizonVersion } from '../../core/records/horizon.js';
import { changedVersionOf, hasIntent, versionOf } from '../../core/records/record.js';
import { compareVersions, readVersion, type Version } from '../../core/records/version.js';
import { decisionKey, isDecisionKey, type Decision } from '../../core/transactions/decision.js';
import {
  deriveOutcome,
  decodeIntent,
  withoutIntent,
  type Intent,
} from '../../core/transactions/intents/intent.js';
import {
  checkItems,
  decodeTransaction,
  type TransactionItem,
} from '../../core/transactions/transaction.js';
import { INTENT_WAIT_MS } from '../../core/load/tuning.js';
import { SUCCESS_RESPONSE, type NodeResponse, type PageResponse } from '../../io/messages/link.js';
import type { HashedKey } from '../../io/messages/peer.js';
import { buildRefusalResponse, buildStaleResponse } from '../responses.js';
import {
  type CoordinatorContext,
  type IntentHandler,
  type RequestScope,
  type IntentWaiter,
  lacksMinChange,
  respondToOperation,
} from '../context.js';
import { checkDiskSpace } from '../writes/full-disks.js';
import { startRead } from '../reads/read-operation.js';
import type { Operation } from '../request.js';
import { checkLag, checkOutcome, checkStamp, resolveTarget } from '../validation.js';
import { CommitQueue } from './commit-queue.js';
import { CommitDispatcher } from './commit-dispatcher.js';
import { DecisionRounds } from './decision-rounds.js';
import type { KeyOperations } from './key-operations.js';
import { RunningCommits } from './intents/running-commits.js';
import { StageRecovery } from './stages/stage-recovery.js';
import { StageReleases } from './stages/stage-releases.js';
import { StageWatchdog } from './stages/stage-watchdog.js';
import { asKvError, MultiStepRequest } from './multi-step-request.js';

/**
 * The coordinator's entry point for transactions. `begin` validates a commit, and hands it to
 * {@link CommitDispatcher}. Other requests that find an intent on their key continue in
 * `completeRead` or `waitFor`.
 */
export class TransactionCoordinator implements IntentHandler {
  readonly decisions: DecisionRounds;
  readonly commits: CommitDispatcher;
  readonly running: RunningCommits;
  readonly releases: StageReleases;
  readonly #watchdog: StageWatchdog;
  readonly #queue: CommitQueue;
  /** The most recent failure to read or write a decision. The node's status shows it. */
  #lastDecisionError: { readonly message: string; readonly atMs: number } | undefined;

  constructor(
    private readonly context: CoordinatorContext,
    readonly keyOperations: KeyOperations,
  ) {
    this.decisions = new DecisionRounds(context, keyOperations);
    this.releases = new StageReleases(context);
    const { staging } = context;
    const recovery = new StageRecovery(context, staging, this.decisions, this.releases);
    this.#watchdog = new StageWatchdog(context, staging.replica, recovery);
    this.commits = new CommitDispatcher(context, keyOperations, this.decisions, this.releases);
    this.running = new RunningCommits(context);
    this.#queue = new CommitQueue(context);
  }

  stop(): void {
    this.releases.flush();
    this.#watchdog.stop();
  }

  /**
   * Whether a round on this decision may stop waiting for missing replicas, although only they
   * could tell whether the transaction's stage has committed.
   */
  givesUpOnMissing(decision: HashedKey): boolean {
    return this.#watchdog.givesUpOnMissing(decision);
  }

  /** Starts a commit or a query for its outcome. Returns an error if the request is rejected. */
  begin(operation: Operation): KvError | undefined {
    const { features } = this.context;
    // A feature is finalized (enabled) once all nodes run a release that supports it.
    if (!features.report.final.includes('transactions')) {
      // A new cluster finalizes by itself once all members have met, so on a new node the error is
      // temporary.
      return new KvError(
        features.isNew ? 'UNAVAILABLE' : 'NOT_SUPPORTED',
        'transactions are not finalized: start all nodes with this release, then run kvctl cluster finalize',
      );
    }
    return operation.kind === 'commit-outcome'
      ? this.#beginOutcomeQuery(operation)
      : this.#beginCommit(operation);
  }

  /**
   * If this node is committing the key, delays a LINEARIZABLE get until that commit ends, and
   * returns true. An earlier read would return the old value, which would make the reader's own
   * commit fail. It might also find replicas that differ, and so need a Paxos round.
   */
  readAfterRunningCommit(operation: Operation): boolean {
    const ended = this.#queue.afterRunningCommit(operation.key);
    if (ended === undefined) return false;
    const { context } = this;
    this.#run(operation, async () => {
      await ended;
      this.releases.flush();
      const { key, record, options, deadlineMs } = operation;
      return new Promise((onResponse) => {
        const get = { kind: 'get', key, record, options, deadlineMs, fresh: false } as const;
        const error = startRead(context, { ...get, onResponse }, context.clock.monotonicMs());
        if (error !== undefined) throw error;
      });
    });
    return true;
  }

  #beginOutcomeQuery(operation: Operation): KvError | undefined {
    const { limits, clock, maxDriftMs } = this.context;
    const invalid = checkOutcome(operation, limits);
    if (invalid !== undefined) return invalid;
    const id = readVersion(operation.options.requestId, 0);
    // An id from the future would leave a Paxos ballot ahead of all clocks, so it is rejected. An
    // old id is fine, but `checkStamp` would reject it too. So for an old id, its own time is
    // passed as the current time.
    const driftError = checkStamp(id, Math.min(id.wallMs, clock.wallMs()), maxDriftMs);
    if (driftError !== undefined) return driftError;
    const key = decisionKey(operation.key, id, this.context.keyGroups);
    return this.#run(operation, (request) => this.commits.intents.finishOrAbort(key, request));
  }

  #beginCommit(operation: Operation): KvError | undefined {
    const { limits, clock, maxDriftMs, counters } = this.context;
    const { key, record } = operation;
    const transaction = decodeTransaction(key, record);
    if (transaction === undefined) return invalidArgument('record', 'is not a transaction');
    const id = versionOf(record);
    const error =
      checkItems(transaction.items, id.wallMs, limits) ??
      checkStamp(id, clock.wallMs(), maxDriftMs) ??
      // Rejects a request so old that its values would lose much of their time to live.
      checkLag(operation, clock.wallMs() - id.wallMs, maxDriftMs) ??
      this.#checkDiskSpace(operation, transaction.items);
    if (error !== undefined) return error;
    counters.writes++;
    return this.#run(operation, (request) =>
      this.#queue.run(request, transaction.items, () => this.commits.commit(request, transaction)),
    );
  }

  /** Rejects puts whose replicas are out of disk space. Deletes and checks are still allowed. */
  #checkDiskSpace(operation: Operation, items: readonly TransactionItem[]): KvError | undefined {
    for (const { key, write } of items) {
      if (write?.kind !== 'put') continue;
      const target = resolveTarget(
        operation,
        hashKey(key, this.context.keyGroups),
        this.context.routes(),
      );
      const diskFullError =
        target instanceof KvError ? undefined : checkDiskSpace(this.context, target);
      if (diskFullError !== undefined) return diskFullError;
    }
    return undefined;
  }

  /**
   * Responds to a read that found a record with an intent. Most reads return the value from before
   * the transaction. Only a read that must see the latest value looks up the decision.
   */
  completeRead(operation: Operation, response: NodeResponse): void {
    const { key, options, keepsIntent = false } = operation;
    const record = response.record as Uint8Array;
    const intent = decodeIntent(record) as Intent;
    // The value from before the transaction is not enough at LINEARIZABLE, or if it is older than
    // the client's `minVersion`. `horizonVersion` serves here only to decode `minVersion`, and
    // turns empty bytes into version zero.
    const mustBeNewest =
      options.level === 'LINEARIZABLE' ||
      compareVersions(changedVersionOf(record), horizonVersion(options.minVersion)) < 0;
    if (keepsIntent) {
      // An internal read of the transaction code, which wants to see the intent.
      operation.onResponse(response);
    } else if (!mustBeNewest || intent.write === undefined) {
      // The old value will do. An intent without a `write` only locks the key, and changes nothing.
      respondToOperation(this.context, operation, stripIntent(key, response));
    } else {
      this.#run(operation, async (request) => {
        const latest = await this.readPastIntent(intent, request);
        const { record: found, receipt } = latest;
        // The caller's retry finds the key without this intent.
        if (found && hasIntent(found) && lacksMinChange(options, found))
          return buildStaleResponse(changedVersionOf(found), options.minVersion, receipt);
        return stripIntent(key, latest);
      });
    }
  }

  /**
   * Continues a read that needs the latest value and has found an intent. It looks up the decision,
   * resolves the intent if the transaction has committed, and reads the key again. It neither waits
   * for the transaction nor aborts it.
   *
   * A missing decision is ambiguous: the transaction is undecided, or it has finished and its
   * decision has been deleted. The second read covers both cases:
   *
   * - If the intent is still there, the transaction had not committed when the decision was read.
   *   So the old value was current then.
   * - Any other record was chosen during this read, and was current at that moment.
   */
  async readPastIntent(
    { decisionKey: keyOfDecision, attempt }: Intent,
    request: MultiStepRequest,
  ): Promise<NodeResponse> {
    const { key, options } = request.operation;
    const decision = await this.decisions
      .read(keyOfDecision, request)
      .catch(this.#rethrowDecisionError);
    const outcome = decision && deriveOutcome(attempt, decision);
    if (outcome?.kind === 'committed')
      await this.commits.intents.resolveIntents([key], attempt, outcome, request);
    return this.keyOperations.read(key, request, options);
  }

  /**
   * Waits for the decision of the transaction that owns `intent`, and aborts it if none comes in
   * time.
   *
   * Two transactions may each hold a key that the other needs. To prevent a deadlock, the older one
   * aborts the younger one at once (wound-wait, Rosenkrantz et al. 1978). Attempts of the same
   * transaction are equally old, so a hedged attempt waits for the first one.
   *
   * `waiter.ownIntent` is set if the blocked request is itself a transaction. `waiter.commitMs` is
   * how long a slow commit currently takes.
   */
  waitFor(intent: Intent, waiter: IntentWaiter, scope: RequestScope): Promise<Decision> {
    const { ownIntent, blockedAtMs, commitMs = INTENT_WAIT_MS } = waiter;
    const nowMs = this.context.clock.monotonicMs();
    const waitMs = Math.max(INTENT_WAIT_MS, commitMs);
    let abortAtMs = blockedAtMs + waitMs;
    if (ownIntent !== undefined) abortAtMs = isOlder(ownIntent, intent) ? nowMs : nowMs + waitMs;
    // If a member seems to be down, it may be the intent's coordinator. The wait then ends sooner.
    const earliestAbortMs = nowMs + commitMs;
    return this.decisions
      .waitFor(intent.decisionKey, abortAtMs, earliestAbortMs, scope)
      .catch(this.#rethrowDecisionError);
  }

  /**
   * Summarizes transactions for the node's status. `intents` are those on this node's disk. A
   * staged key is reported like an intent, because both are locked.
   */
  status(intents: readonly { readonly sinceMs: number }[]) {
    const nowMs = this.context.clock.monotonicMs();
    const stages = this.context.staging.replica.stages.list();
    const agesMs = [
      ...intents.map(({ sinceMs }) => Math.round(nowMs - sinceMs)),
      ...stages.flatMap(({ writes, ageMs }) => writes.map(() => ageMs)),
    ];
    const stageError = this.#watchdog.recoveryError;
    const { message = '', atMs = -Infinity } = this.#lastDecisionError ?? {};
    // The error is reported only while an intent from before the error remains.
    const intentError = intents.some(({ sinceMs }) => sinceMs <= atMs) ? message : '';
    return {
      ...this.commits.counts,
      intents: agesMs.length,
      oldestIntentMs: agesMs.reduce((a, b) => Math.max(a, b), 0),
      // The last error that kept this node from getting a decision, or empty.
      obstacle: stageError ?? intentError,
    };
  }

  /** Gets the decision for an intent in a backup, aborting its transaction after a short wait. */
  forceDecision(intent: Intent): Promise<Decision> {
    const nowMs = this.context.clock.monotonicMs();
    const scope = { deadlineMs: nowMs + DEFAULT_TIMEOUT_MS, traceparent: NO_BYTES };
    return this.waitFor(intent, { blockedAtMs: nowMs }, scope);
  }

  /**
   * Finishes whatever a coordinator has abandoned on a key: a Paxos round, an intent or a decision.
   * Background maintenance requests this. The Paxos ballot will be above `ballotMustExceed`.
   */
  async settle(
    key: Uint8Array,
    ballotMustExceed: Version,
    scope: RequestScope,
    missedWrite?: Uint8Array,
  ): Promise<NodeResponse> {
    try {
      if (isDecisionKey(key))
        await this.commits.intents.finishOrAbort(key, scope, ballotMustExceed);
      else
        await this.keyOperations.writeStep(
          key,
          { step: { kind: 'settle' }, ballotMustExceed, missedWrite },
          scope,
        );
      return SUCCESS_RESPONSE;
    } catch (error) {
      return buildRefusalResponse(asKvError(error));
    }
  }

  /**
   * Rethrows an error with a message that attributes it to the decision, whose replicas may differ
   * from those of the key.
   */
  readonly #rethrowDecisionError = (error: unknown): never => {
    const { code, message } = asKvError(error);
    this.#lastDecisionError = { message, atMs: this.context.clock.monotonicMs() };
    throw new KvError(code, `the key is waiting for a transaction to commit or abort: ${message}`);
  };

  #run(
    operation: Operation,
    work: (request: MultiStepRequest) => Promise<NodeResponse>,
  ): undefined {
    void new MultiStepRequest(this.context, operation).run(work);
  }
}

type TransactionAge = Pick<Intent, 'startedWallMs' | 'decisionKey'>;

/** Whether transaction `a` started before `b`. The decision key breaks ties. */
function isOlder(a: TransactionAge, b: TransactionAge): boolean {
  return (a.startedWallMs - b.startedWallMs || Buffer.compare(a.decisionKey, b.decisionKey)) < 0;
}

function stripIntent(key: Uint8Array, response: NodeResponse): NodeResponse {
  return { ...response, record: response.record && withoutIntent(key, response.record) };
}

/**
 * Removes the intents from a page of records. Clients must not see them: their values may never
 * take effect.
 */
export function stripIntentsFromPage(page: PageResponse): PageResponse {
  if (page.kind !== 'page' || !page.entries.some(({ record }) => hasIntent(record))) return page;
  return {
    ...page,
    entries: page.entries.map(({ key, record }) => ({ key, record: withoutIntent(key, record) })),
  };
}
