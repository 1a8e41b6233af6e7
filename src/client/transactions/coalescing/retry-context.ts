// The deadline, cancellation and conflict count of a call that may need many requests, such as
// `atomic` or a transaction, which reads, writes, and starts over after a conflict.

import { KvError, type KvErrorDetails } from '../../../core/errors.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import type { View } from '../../keys/view.js';
import { rejectIfFull } from '../../requests/admission.js';
import { type RequestPlan, planRequest } from '../../requests/request-plan.js';
import type { Connection } from '../../connection/connection.js';
import { CONFLICT_BACKOFF } from './tuning.js';

/**
 * An AbortController that creates its signal only on first use. In Node.js 20, a signal with a
 * listener accounts for a large part of a transaction's cost.
 */
export class LazyAbort {
  aborted = false;
  reason: unknown;
  #controller: AbortController | undefined;

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.aborted) this.#controller.abort(this.reason);
    return this.#controller.signal;
  }

  abort(reason: unknown): void {
    if (this.aborted) return;
    this.aborted = true;
    this.reason = reason;
    this.#controller?.abort(reason);
  }
}

/** The state that all the requests of one call share. */
export class RetryContext {
  /** How many times the call has lost a conflict with another client. */
  conflicts = 0;

  constructor(
    readonly connection: Connection,
    readonly plan: RequestPlan,
    /** When the call started, by the cluster's clock. In a conflict, the older transaction wins. */
    readonly startedWallMs = Math.floor(connection.wallMs()),
    readonly deadlineMs = connection.nowMs() + plan.timeoutMs,
    /**
     * Replaces the plan's signal. Calls that are coalesced into a group share one context, and use
     * this to cancel their shared requests.
     */
    private readonly cancellation?: LazyAbort,
  ) {}

  get signal(): AbortSignal | undefined {
    return this.cancellation?.signal ?? this.plan.signal;
  }

  get remainingMs(): number {
    return this.deadlineMs - this.connection.nowMs();
  }

  /**
   * Returns the options for the next request, with the remaining time as its timeout.
   * `callTimeoutMs` keeps the timeout of the whole call. Throws if the call has timed out or been
   * canceled, or the connection is closed.
   */
  nextPlan(): RequestPlan {
    const { plan, signal } = this;
    return { ...plan, timeoutMs: this.nextTimeoutMs(), callTimeoutMs: plan.timeoutMs, signal };
  }

  /** Returns the timeout for the next request. Throws in the same cases as {@link nextPlan}. */
  nextTimeoutMs(): number {
    // A running call may continue while the connection is closing, but not once it is closed.
    this.connection.checkOpen(/* isStep */ true);
    if (this.mustStop()) throw this.buildError();
    // The result must be a valid timeout, so it is at least 1 ms. It is also capped at the call's
    // timeout, which may be the highest valid value, and which rounding errors could exceed.
    return Math.min(Math.max(this.remainingMs, 1), this.plan.timeoutMs);
  }

  /** Whether the call was canceled, or has at most `neededMs` left. */
  mustStop(neededMs = 0): boolean {
    return (
      (this.cancellation ?? this.plan.signal)?.aborted === true || this.remainingMs <= neededMs
    );
  }

  /**
   * Builds the CANCELLED or TIMED_OUT error for a call that must stop. `write` identifies its write
   * in flight, if any, which makes the outcome unknown.
   */
  buildError(write?: KvErrorDetails): KvError {
    const { signal } = this;
    const { timeoutMs } = this.plan;
    const details = write && { ...write, outcome: 'unknown' as const };
    if (signal?.aborted === true) {
      const message = 'The caller canceled the operation.';
      return new KvError('CANCELLED', message, { ...details, cause: signal.reason });
    }
    if (write) return new KvError('TIMED_OUT', `no answer within ${timeoutMs} ms`, details);
    const reason =
      this.conflicts > 0
        ? `other requests kept using its keys for ${timeoutMs} ms`
        : `timed out after ${timeoutMs} ms while reading and updating its keys, or waiting for this connection's other calls on them`;
    return new KvError('TIMED_OUT', `${reason}; nothing was written`);
  }

  /**
   * Pauses for a random time after a conflict, so that the same transactions do not collide again.
   */
  backOff(): Promise<void> {
    const { connection, signal, remainingMs } = this;
    return connection.pause(
      Math.min(connection.backoffMs(this.conflicts++, CONFLICT_BACKOFF), remainingMs),
      signal,
    );
  }
}

/**
 * Runs `work` as one LINEARIZABLE call with a single deadline. Rejects with OVERLOADED instead if
 * the connection has too many commits waiting. Closing the connection waits for `work` to finish.
 */
export async function runLinearizable<V, T>(
  view: View<V>,
  options: TransactionOptions,
  work: (retry: RetryContext) => Promise<T>,
): Promise<T> {
  const { connection, profile } = view;
  const { timeoutMs, signal } = options;
  const plan = planRequest(profile.write, { consistency: 'LINEARIZABLE', timeoutMs, signal });
  // `isStep` is set if this call is part of an earlier call, which may finish during a close.
  connection.checkOpen(plan.isStep);
  return (
    rejectIfFull(connection, 'commit', plan) ??
    connection.pending.track(() => work(new RetryContext(connection, plan)))
  );
}
