import { KvError, type KvErrorDetails } from '../../core/errors.js';
import type { Plan } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { CONFLICT_BACKOFF } from '../tuning.js';

/** One call of the user, which may take many requests. They share its deadline and its age. */
export class RetryContext {
  /** How often another client has come first. */
  conflicts = 0;

  constructor(
    readonly connection: Connection,
    readonly plan: Plan,
    readonly sinceMs = Math.floor(connection.wallMs()),
    readonly deadlineMs = connection.nowMs() + plan.timeoutMs,
  ) {}

  get leftMs(): number {
    return this.deadlineMs - this.connection.nowMs();
  }

  /** The plan of the next request. Throws if there may be none. */
  next(): Plan {
    const { plan } = this;
    this.connection.checkOpen(true);
    if (this.isOver()) throw this.failure();
    return { ...plan, timeoutMs: Math.max(this.leftMs, 1), wholeTimeoutMs: plan.timeoutMs };
  }

  /** Whether the call was cancelled, or has at most `neededMs` left. */
  isOver(neededMs = 0): boolean {
    return this.plan.signal?.aborted === true || this.leftMs <= neededMs;
  }

  /** Why the call ends, if it is over. `write` is its write in flight. */
  failure(write?: KvErrorDetails): KvError {
    const { signal, timeoutMs } = this.plan;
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
    const { connection, plan, leftMs } = this;
    return connection.pause(
      Math.min(connection.backoffMs(this.conflicts++, CONFLICT_BACKOFF), leftMs),
      plan.signal,
    );
  }
}
