import { KvError, type KvErrorDetails } from '../../core/errors.js';
import type { Plan } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { CONFLICT_BACKOFF } from '../tuning.js';

/**
 * An AbortController that makes its signal only when somebody wants to listen. In Node.js 20, a
 * signal with a listener is a large part of what a transaction costs.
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

/** One call of the user, which may take many requests. They share its deadline and its age. */
export class RetryContext {
  /** How often another client has come first. */
  conflicts = 0;

  constructor(
    readonly connection: Connection,
    readonly plan: Plan,
    readonly startedWallMs = Math.floor(connection.wallMs()),
    readonly deadlineMs = connection.nowMs() + plan.timeoutMs,
    /** Takes the place of the plan's signal. */
    private readonly cancellation?: LazyAbort,
  ) {}

  get signal(): AbortSignal | undefined {
    return this.cancellation?.signal ?? this.plan.signal;
  }

  get leftMs(): number {
    return this.deadlineMs - this.connection.nowMs();
  }

  /** The plan of the next request. Throws if there may be none. */
  next(): Plan {
    const { plan, signal } = this;
    return { ...plan, timeoutMs: this.nextTimeoutMs(), wholeTimeoutMs: plan.timeoutMs, signal };
  }

  /** The timeout of the next request. Throws if there may be none. */
  nextTimeoutMs(): number {
    this.connection.checkOpen(true);
    if (this.isOver()) throw this.failure();
    return Math.max(this.leftMs, 1);
  }

  /** Whether the call was cancelled, or has at most `neededMs` left. */
  isOver(neededMs = 0): boolean {
    return (this.cancellation ?? this.plan.signal)?.aborted === true || this.leftMs <= neededMs;
  }

  /** Why the call ends, if it is over. `write` is its write in flight. */
  failure(write?: KvErrorDetails): KvError {
    const { signal } = this;
    const { timeoutMs } = this.plan;
    const details = write && { ...write, outcome: 'unknown' as const };
    if (signal?.aborted === true) {
      const message = 'The caller cancelled the operation.';
      return new KvError('CANCELLED', message, { ...details, cause: signal.reason });
    }
    if (write) return new KvError('TIMED_OUT', `no answer within ${timeoutMs} ms`, details);
    const why =
      this.conflicts > 0
        ? `other requests kept using its keys for ${timeoutMs} ms`
        : `${timeoutMs} ms passed in reading and updating its keys, or behind other calls of this connection for them`;
    return new KvError('TIMED_OUT', `${why}; nothing was written`);
  }

  /** Pauses after a conflict, so that the same transactions do not meet again. */
  backOff(): Promise<void> {
    const { connection, signal, leftMs } = this;
    return connection.pause(
      Math.min(connection.backoffMs(this.conflicts++, CONFLICT_BACKOFF), leftMs),
      signal,
    );
  }
}
