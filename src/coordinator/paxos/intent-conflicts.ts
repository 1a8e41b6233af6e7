import { INTENT_WAIT_MS } from '../../core/load/tuning.js';
import {
  decodeIntent,
  type AttemptOutcome,
  type Intent,
  type ResolvedAttempts,
} from '../../core/transactions/intent.js';
import type { IntentWaiter } from '../context.js';
import type { StepOptions } from './linear-task.js';

/** Tracks the intents that block one request: how long it has waited, and the outcomes it knows. */
export class IntentConflicts {
  /** Allocated on first use, because most requests never meet a transaction. */
  resolved: ResolvedAttempts | undefined;
  readonly #ownIntent: IntentWaiter['ownIntent'];
  #blockedAtMs: number | undefined;

  constructor(transaction: StepOptions | undefined) {
    this.resolved = transaction?.resolved;
    this.#ownIntent = transaction?.step.kind === 'place' ? transaction.step.intent : undefined;
  }

  get isAmongTransactions(): boolean {
    return this.resolved !== undefined;
  }

  /**
   * Returns the unresolved intent in the last record that this node chose, if it is recent. A prepare
   * would find it too, but could preempt the round that resolves it. An older intent is ignored,
   * because it may be gone by now, along with its decision.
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
   * Notes that the request is blocked, and decides how it waits. It normally releases the key's
   * latch, which the blocking transaction may need. But a stream of transactions could then starve a
   * single write, so after INTENT_WAIT_MS such a write keeps the latch.
   */
  beginWait(nowMs: number, roundTripMs: number): { waiter: IntentWaiter; keepsLatch: boolean } {
    const blockedAtMs = (this.#blockedAtMs ??= nowMs);
    const ownIntent = this.#ownIntent;
    return {
      // Two round trips lie between the prepare of a transaction and its decision.
      waiter: { blockedAtMs, ownIntent, commitMs: 2 * roundTripMs },
      keepsLatch: ownIntent === undefined && nowMs >= blockedAtMs + INTENT_WAIT_MS,
    };
  }

  /** Records an outcome. It copies the map, which the rounds of other keys may share. */
  learn({ attempt }: Intent, outcome: AttemptOutcome): void {
    this.resolved = new Map(this.resolved).set(attempt, outcome);
  }
}
