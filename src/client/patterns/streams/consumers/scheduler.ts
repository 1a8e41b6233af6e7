// Decides which of a consumer's streams gets a *delivery* next. A delivery passes a limited number
// of one stream's events to the application (delivery.ts).

import { LinkedList } from '../../../../core/linked-list.js';
import type { CancelTimer } from '../../../../io/ports/timers.js';
import type { Connection } from '../../../connection/connection.js';
import type { TaskGroup } from '../../task-group.js';

/**
 * After `done`, the stream has no known new events. After `more`, it is queued again. After a
 * failure, it is queued again after a backoff. The backoff grows with each `failed`, and starts
 * over after `failed-after-progress`.
 */
export type DeliveryResult = 'done' | 'more' | 'failed' | 'failed-after-progress';

/** Must not reject. `isRetry` means that the stream's previous delivery has failed. */
type RunDelivery = (stream: string, isRetry: boolean) => Promise<DeliveryResult>;

const FIRST_BACKOFF_MS = 200;
const MAX_BACKOFF_MS = 30_000;

/**
 * Runs deliveries for the streams that may have new events, in arrival order. A stream has one
 * delivery at a time. Retries of failing streams may use only half of `concurrency`, so that they
 * cannot starve the healthy streams.
 */
export class Scheduler {
  /** Undefined before `start` and after `stop`. */
  #runDelivery: RunDelivery | undefined;
  /** The streams that wait for a delivery, each with a callback for when it leaves the queue. */
  readonly #queue = new Map<string, (() => void) | undefined>();
  /** For each stream with a running delivery, whether it has changed since the delivery began. */
  readonly #running = new Map<string, boolean>();
  /**
   * The streams whose last delivery failed. Each waits for its backoff, then moves through
   * `#dueRetries` to `#admittedRetries`, and stays here until its retry ends.
   */
  readonly #failing = new Map<string, { count: number; cancelBackoff: CancelTimer }>();
  /** The failing streams whose backoff has ended, but which are not queued yet. */
  readonly #dueRetries = new Set<string>();
  /** The failing streams that are queued or running. */
  readonly #admittedRetries = new Set<string>();
  /** For each running delivery, a function that stops waiting for it. */
  readonly #abandoners = new LinkedList<(result: DeliveryResult) => void>();

  constructor(
    private readonly connection: Connection,
    private readonly tasks: TaskGroup,
    private readonly concurrency: number,
  ) {}

  start(runDelivery: RunDelivery): void {
    this.#runDelivery = runDelivery;
  }

  /** Begins no further delivery. */
  stop(): void {
    this.#runDelivery = undefined;
    for (const onLeft of this.#queue.values()) onLeft?.();
    for (const { cancelBackoff } of this.#failing.values()) cancelBackoff();
    for (const streams of [this.#queue, this.#failing, this.#dueRetries, this.#admittedRetries])
      streams.clear();
  }

  /** Stops waiting for the running deliveries, whose handlers may hang. Call it after `stop`. */
  abandonDeliveries(): void {
    for (const abandon of this.#abandoners.toArray()) abandon('done');
  }

  /** Makes sure that the stream gets a delivery that begins later than this call. */
  schedule(stream: string): void {
    if (this.#runDelivery === undefined || this.#failing.has(stream)) return;
    if (this.#running.has(stream)) this.#running.set(stream, true);
    else if (!this.#queue.has(stream)) this.#queue.set(stream, undefined);
    this.#startDeliveries();
  }

  /** Ends the backoff of a failing stream. */
  retryNow(stream: string): void {
    const failing = this.#failing.get(stream);
    if (failing === undefined) return;
    failing.count = 0;
    failing.cancelBackoff();
    if (!this.#admittedRetries.has(stream)) this.#dueRetries.add(stream);
    this.#startDeliveries();
  }

  /** Like `schedule`, and resolves when the stream is no longer queued. */
  async scheduleAndWait(stream: string): Promise<void> {
    this.schedule(stream);
    if (!this.#queue.has(stream)) return;
    // A stream has only one callback, so release an earlier waiter.
    this.#queue.get(stream)?.();
    await new Promise<void>((resolve) => void this.#queue.set(stream, resolve));
  }

  #startDeliveries(): void {
    const runDelivery = this.#runDelivery;
    if (runDelivery === undefined) return;
    const maxAdmittedRetries = Math.max(Math.floor(this.concurrency / 2), 1);
    for (const stream of this.#dueRetries) {
      if (this.#admittedRetries.size >= maxAdmittedRetries) break;
      this.#dueRetries.delete(stream);
      this.#admittedRetries.add(stream);
      this.#queue.set(stream, undefined);
    }
    for (const [stream, onLeft] of this.#queue) {
      if (this.#running.size >= this.concurrency) break;
      this.#queue.delete(stream);
      this.#running.set(stream, false);
      onLeft?.();
      const isRetry = this.#failing.has(stream);
      this.tasks.start(async () => {
        let abandon!: (result: DeliveryResult) => void;
        const abandoned = new Promise<DeliveryResult>((resolve) => (abandon = resolve));
        const removeAbandoner = this.#abandoners.add(abandon);
        const result = await Promise.race([runDelivery(stream, isRetry), abandoned]);
        removeAbandoner();
        this.#endDelivery(stream, result);
      });
    }
  }

  #endDelivery(stream: string, result: DeliveryResult): void {
    const hasChanged = this.#running.get(stream) === true;
    const failureCount = this.#failing.get(stream)?.count;
    this.#running.delete(stream);
    this.#admittedRetries.delete(stream);
    this.#failing.delete(stream);
    if (result === 'failed') this.#backOff(stream, failureCount ?? 0);
    else if (result === 'failed-after-progress') this.#backOff(stream, 0);
    // `schedule` ignores a failing stream, so a stream that has recovered may have unnoticed
    // events.
    else if (result === 'more' || hasChanged || failureCount !== undefined) this.schedule(stream);
    this.#startDeliveries();
  }

  #backOff(stream: string, earlierFailures: number): void {
    if (this.#runDelivery === undefined) return;
    const { connection } = this;
    const boundMs = Math.min(FIRST_BACKOFF_MS * 2 ** earlierFailures, MAX_BACKOFF_MS);
    const cancelBackoff = connection.timers.after(connection.jitterMs(boundMs), () => {
      this.#dueRetries.add(stream);
      this.#startDeliveries();
    });
    this.#failing.set(stream, { count: earlierFailures + 1, cancelBackoff });
  }
}
