import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS } from '../../core/limits.js';
import { hash32 } from '../../core/records/hash.js';
import { horizonVersion } from '../../core/records/horizon.js';
import { changedOf, hasIntent, versionOf } from '../../core/records/record.js';
import { compareVersions, readVersion, type Version } from '../../core/records/version.js';
import { decisionKey, isDecisionKey, type Decision } from '../../core/transactions/decision.js';
import {
  commitVersionOf,
  intentIn,
  withoutIntent,
  type Intent,
} from '../../core/transactions/intent.js';
import { checkParts, decodeTransaction, type Part } from '../../core/transactions/transaction.js';
import { INTENT_WAIT_MS } from '../../core/load/tuning.js';
import { SUCCEEDED, type NodeAnswer, type PageAnswer } from '../../io/messages/link.js';
import { refusal } from '../answers.js';
import { type Context, type Intents, type Scope, type IntentWaiter } from '../context.js';
import { checkRoom } from '../full-disks.js';
import type { Operation } from '../request.js';
import { checkLag, checkOutcome, checkStamp, targetOf } from '../validation.js';
import { CommitQueue } from './commit-queue.js';
import { Commits } from './commits.js';
import { Decisions } from './decisions.js';
import type { KeyCalls } from './key-calls.js';
import { asKvError, StepwiseRequest } from './stepwise-request.js';

/** The transactions of one coordinator, and what its other requests do when they meet one. */
export class Transactions implements Intents {
  readonly decisions: Decisions;
  readonly commits: Commits;
  readonly #queue: CommitQueue;
  /** Why a decision could last not be read or written, for the status. */
  #obstacle: string | undefined;

  constructor(
    private readonly context: Context,
    readonly calls: KeyCalls,
  ) {
    this.decisions = new Decisions(context, calls);
    this.commits = new Commits(context, calls, this.decisions);
    this.#queue = new CommitQueue(context);
  }

  /** Starts a commit, or a question for the outcome of one. Returns why it is refused. */
  begin(operation: Operation): KvError | undefined {
    const { limits, features, clock, maxDriftMs, counters } = this.context;
    const { key, record, options } = operation;
    if (features?.own.final.includes('transactions') !== true) {
      // A new cluster finalizes by itself once all members have met, so the client should try again.
      return new KvError(
        features?.isNew === true ? 'UNAVAILABLE' : 'NOT_SUPPORTED',
        'transactions are not finalized: start all nodes with this release, then run kvctl cluster finalize',
      );
    }
    if (operation.kind === 'commit-outcome') {
      const bad = checkOutcome(operation, limits);
      if (bad !== undefined) return bad;
      const id = readVersion(options.requestId, 0);
      // An id may be of any age, but one from the future would leave a ballot ahead of all clocks.
      const drift = checkStamp(id, Math.min(id.wallMs, clock.wallMs()), maxDriftMs);
      return (
        drift ??
        this.#run(operation, (request) => this.commits.outcome(decisionKey(key, id), request))
      );
    }
    const transaction = decodeTransaction(key, record);
    if (transaction === undefined) return invalidArgument('record', 'is not a transaction');
    const id = versionOf(record);
    const bad =
      checkParts(transaction.parts, id.wallMs, limits) ??
      checkStamp(id, clock.wallMs(), maxDriftMs) ??
      checkLag(operation, clock.wallMs() - id.wallMs, maxDriftMs) ??
      this.#checkRoom(operation, transaction.parts);
    if (bad !== undefined) return bad;
    counters.writes++;
    return this.#run(operation, (request) =>
      this.#queue.run(request, transaction.parts, () => this.commits.commit(request, transaction)),
    );
  }

  #checkRoom(operation: Operation, parts: readonly Part[]): KvError | undefined {
    for (const { key, write } of parts) {
      if (write?.value === undefined) continue;
      const target = targetOf(operation, hash32(key), this.context.routes());
      const full = target instanceof KvError ? undefined : checkRoom(this.context, target);
      if (full !== undefined) return full;
    }
    return undefined;
  }

  answerRead(operation: Operation, answer: NodeAnswer): void {
    const { key, options, keepsIntent = false } = operation;
    const record = answer.record as Uint8Array;
    const intent = intentIn(record) as Intent;
    const mustBeNewest =
      options.level === 'LINEARIZABLE' ||
      compareVersions(changedOf(record), horizonVersion(options.minVersion)) < 0;
    if (keepsIntent) operation.onAnswer(answer);
    else if (!mustBeNewest || intent.write === undefined)
      operation.onAnswer(forClients(key, answer));
    else
      this.#run(operation, async (request) =>
        forClients(key, await this.readPastIntent(intent, request)),
      );
  }

  /**
   * Continues a LINEARIZABLE read that has found an intent. It neither waits nor aborts.
   *
   * A missing decision may have been deleted, so the key is read again. If the intent is still
   * there, the transaction had not committed when the decision was read, and the old value was
   * current then. Any other record was chosen during this read, and was current at that moment.
   */
  async readPastIntent(
    { decisionKey: keyOfDecision, attempt }: Intent,
    request: StepwiseRequest,
  ): Promise<NodeAnswer> {
    const { key, options } = request.operation;
    const decision = await this.decisions
      .look(keyOfDecision, request)
      .catch(this.#rethrowUnreachable);
    const committedAt = decision && commitVersionOf(attempt, decision);
    if (committedAt !== undefined) await this.commits.resolve([key], attempt, committedAt, request);
    return this.calls.read(key, request, options);
  }

  /**
   * Two transactions may each hold a key that the other wants. So the older one does not wait, and
   * aborts the other at once (wound-wait, Rosenkrantz et al. 1978). A hedge waits for the first
   * attempt of its own transaction.
   */
  waitFor(intent: Intent, waiter: IntentWaiter, scope: Scope): Promise<Decision> {
    const { own, sinceMs, commitMs = INTENT_WAIT_MS } = waiter;
    const nowMs = this.context.clock.monotonicMs();
    const waitMs = Math.max(INTENT_WAIT_MS, commitMs);
    let untilMs = sinceMs + waitMs;
    if (own !== undefined) {
      const order =
        own.sinceMs - intent.sinceMs || Buffer.compare(own.decisionKey, intent.decisionKey);
      untilMs = nowMs + (order < 0 ? 0 : waitMs);
    }
    return this.decisions
      .waitFor(intent.decisionKey, untilMs, nowMs + commitMs, scope)
      .catch(this.#rethrowUnreachable);
  }

  /** `intents` are those on the disk of this node. */
  status(intents: readonly { readonly sinceMs: number }[]) {
    const nowMs = this.context.clock.monotonicMs();
    const oldestIntentMs = intents.reduce(
      (most, { sinceMs }) => Math.max(most, Math.round(nowMs - sinceMs)),
      0,
    );
    return {
      ...this.commits.counts,
      intents: intents.length,
      oldestIntentMs,
      obstacle: intents.length > 0 ? (this.#obstacle ?? '') : '',
    };
  }

  /** For a snapshot. Its intents are old enough that their transactions may be aborted. */
  decisionOf(intent: Intent): Promise<Decision> {
    const sinceMs = this.context.clock.monotonicMs();
    const scope = { deadlineMs: sinceMs + DEFAULT_TIMEOUT_MS, traceparent: NO_BYTES };
    return this.waitFor(intent, { sinceMs }, scope);
  }

  /** Ends whatever was left unfinished on a key, with a ballot above `above`. Never rejects. */
  async settle(key: Uint8Array, above: Version, scope: Scope): Promise<NodeAnswer> {
    try {
      if (isDecisionKey(key)) await this.commits.outcome(key, scope, above);
      else await this.calls.round(key, { step: { kind: 'settle' }, above }, scope);
      return SUCCEEDED;
    } catch (error) {
      return refusal(asKvError(error));
    }
  }

  /** Says that the replicas of the decision have failed, which may not be those of the key. */
  readonly #rethrowUnreachable = (error: unknown): never => {
    const { code, message } = asKvError(error);
    this.#obstacle = message;
    throw new KvError(code, `the key waits for the decision of a transaction: ${message}`);
  };

  #run(operation: Operation, work: (request: StepwiseRequest) => Promise<NodeAnswer>): undefined {
    void new StepwiseRequest(this.context, operation).run(work);
  }
}

function forClients(key: Uint8Array, answer: NodeAnswer): NodeAnswer {
  return { ...answer, record: answer.record && withoutIntent(key, answer.record) };
}

/** No client gets an intent: its value may never take effect, and earlier SDKs cannot decode it. */
export function pageForClients(page: PageAnswer): PageAnswer {
  if (page.kind !== 'page' || !page.entries.some(({ record }) => hasIntent(record))) return page;
  return {
    ...page,
    entries: page.entries.map(({ key, record }) => ({ key, record: withoutIntent(key, record) })),
  };
}
