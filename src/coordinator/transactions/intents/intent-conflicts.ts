import { INTENT_WAIT_MS } from '../../../core/load/tuning.js';
import {
  decodeIntent,
  type AttemptOutcome,
  type Intent,
  type ResolvedAttempts,
} from '../../../core/transactions/intents/intent.js';
import type { IntentWaiter } from '../../context.js';
import type { StepOptions } from '../../paxos/linear-task.js';

/**
 * Tracks the intents that block one Paxos request. The request uses this class as follows:
 *
 * 1. It finds an intent, with {@link findRecentIntent} or in the responses to its prepare.
 * 2. It calls {@link beginWait}, and waits until the intent's transaction commits or aborts.
 * 3. It calls {@link recordOutcome}, and tries again. That intent no longer blocks it.
 */
export class IntentConflicts {
  /**
   * Whether each known transaction attempt committed or aborted, by attempt id. Allocated on first
   * use, because most requests never encounter a transaction.
   */
  resolved: ResolvedAttempts | undefined;
  /** The intent that this request tries to place, if it is itself part of a transaction. */
  readonly #ownIntent: IntentWaiter['ownIntent'];
  /** When an intent first blocked the request. */
  #blockedAtMs: number | undefined;

  /** `transaction` is set if the request is itself a step of a transaction. */
  constructor(transaction: StepOptions | undefined) {
    this.resolved = transaction?.resolved;
    this.#ownIntent = transaction?.step.kind === 'place' ? transaction.step.intent : undefined;
  }

  /**
   * Whether the request knows the outcome of any transaction, and so is likely to meet more. The
   * caller then caps the request's backoff, so that new transactions cannot starve it.
   */
  get competesWithTransactions(): boolean {
    return this.resolved !== undefined;
  }

  /**
   * Returns the intent in `lastChosen`, the record that this node's last Paxos round stored for the
   * key, if that intent is recent and its outcome is unknown. The request can then wait for it
   * without sending a prepare, which could preempt the round that is resolving the intent.
   *
   * An intent older than `INTENT_WAIT_MS`, which healthy transactions stay well within, is ignored.
   * It may have been resolved by now, and its transaction's decision deleted.
   */
  findRecentIntent(
    lastChosen: Uint8Array | undefined,
    clock: { wallMs(): number },
  ): Intent | undefined {
    const intent = decodeIntent(lastChosen);
    if (intent === undefined || this.resolved?.has(intent.attempt)) return undefined;
    return Math.abs(clock.wallMs() - intent.placedAt.wallMs) < INTENT_WAIT_MS ? intent : undefined;
  }

  /**
   * Records that the request is blocked, and decides how it waits. From `waiter`, the caller
   * determines when the request may abort the blocking transaction.
   *
   * The key's latch lets this node run one round on the key at a time. A waiting request normally
   * releases it, because the blocking transaction may need it. But a stream of transactions could
   * then starve a request that is not a transaction. A request that places no intent therefore
   * keeps the latch once it has waited for `INTENT_WAIT_MS`.
   */
  beginWait(nowMs: number, roundTripMs: number): { waiter: IntentWaiter; keepsLatch: boolean } {
    this.#blockedAtMs ??= nowMs;
    const blockedAtMs = this.#blockedAtMs;
    const ownIntent = this.#ownIntent;
    return {
      // `commitMs` estimates how long the blocking transaction takes to commit: two round trips.
      waiter: { blockedAtMs, ownIntent, commitMs: 2 * roundTripMs },
      keepsLatch: ownIntent === undefined && nowMs >= blockedAtMs + INTENT_WAIT_MS,
    };
  }

  /** Records an outcome. It copies the map, which the rounds of other keys may share. */
  recordOutcome({ attempt }: Intent, outcome: AttemptOutcome): void {
    this.resolved = new Map(this.resolved).set(attempt, outcome);
  }
}
