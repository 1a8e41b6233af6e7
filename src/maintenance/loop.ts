// Base classes and helpers for a node's background work. `Loop` repeats a piece of work at
// intervals, and `Task` runs once until it is done.

import { allowManyListeners } from '../io/abort-listeners.js';
import type { CancelTimer } from '../io/ports/timers.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import { WakeSignal } from './wake-signal.js';
import type { Random } from '../io/ports/random.js';

/** A component of a node that works in the background. It does nothing until it is started. */
export interface BackgroundComponent {
  start(): void;
  /** Cancels any waits. Resolves when the component no longer uses the replica. */
  stop(): Promise<void>;
}

type Ports = Pick<SystemPorts, 'timers' | 'log'>;

/**
 * Runs `work` repeatedly, with a pause before each run. Runs never overlap, and a failure does not
 * stop the loop.
 */
export abstract class Loop<Options extends Ports> implements BackgroundComponent {
  /** The name of the work, used as the subject of a log message, as in "the scrub failed". */
  protected abstract readonly name: string;
  readonly #abort = new AbortController();
  /** Cancels the current pause. Undefined while the loop is not pausing. */
  #cancelPause: CancelTimer | undefined;
  #working: Promise<void> = Promise.resolve();
  /** Why the last run failed, if it did. A repeated failure is logged only once. */
  #lastError: string | undefined;

  constructor(protected readonly options: Options) {}

  /** Returns the length of the pause before the next run. */
  protected abstract pauseMs(): number;

  /**
   * Does one run. The signal is aborted when the loop stops, and any wait must end then, or it
   * would delay the node's shutdown. {@link untilAborted} and `sleep` (io/ports/timers.ts) take the
   * signal, and reject when it is aborted.
   */
  protected abstract work(signal: AbortSignal): Promise<unknown>;

  start(): void {
    this.#cancelPause = this.options.timers.after(this.pauseMs(), () => {
      this.#cancelPause = undefined;
      this.#working = this.#work();
    });
  }

  /**
   * Restarts the current pause with a newly computed length. Does nothing if the loop is not
   * pausing.
   */
  restartPause(): void {
    if (this.#cancelPause === undefined) return;
    this.#cancelPause();
    this.start();
  }

  stop(): Promise<void> {
    this.#abort.abort();
    this.#cancelPause?.();
    this.#cancelPause = undefined;
    return this.#working;
  }

  async #work(): Promise<void> {
    const { log } = this.options;
    const { signal } = this.#abort;
    try {
      await this.work(signal);
      this.#lastError = undefined;
    } catch (error) {
      const problem = String(error);
      if (!signal.aborted && problem !== this.#lastError) {
        log.warn({ event: 'task.failed', err: error }, `${this.name} failed and will be retried`);
      }
      this.#lastError = problem;
    }
    if (!signal.aborted) this.start();
  }
}

/**
 * Background work that runs once, from the node's start until it is done. It can sleep on `wake`
 * until {@link changed} is called.
 */
export abstract class Task<Options extends Ports> implements BackgroundComponent {
  readonly #abort = new AbortController();
  /** Aborted when the task stops. */
  protected readonly signal: AbortSignal = this.#abort.signal;
  protected readonly wake: WakeSignal;
  #running: Promise<void> = Promise.resolve();

  constructor(protected readonly options: Options) {
    this.wake = new WakeSignal(options.timers);
  }

  protected abstract run(): Promise<void>;

  /** Called if `run` rejects for any reason other than a stop. The task is not restarted. */
  protected abstract onFailure(error: unknown): void;

  start(): void {
    this.#running = this.run().catch((error: unknown) => {
      if (!this.signal.aborted) this.onFailure(error);
    });
  }

  /** Wakes the task, because something that it may be waiting for has changed. */
  changed(): void {
    this.wake.raise();
  }

  stop(): Promise<void> {
    this.#abort.abort();
    this.wake.raise();
    return this.#running;
  }
}

/**
 * Waits for a promise, but rejects as soon as the signal is aborted. Use it for responses from
 * other nodes, which may otherwise take until their deadline.
 */
export function untilAborted<T>(response: Promise<T>, signal: AbortSignal): Promise<T> {
  // A task may wait for many peers at once.
  allowManyListeners(signal);
  return new Promise((resolve, reject) => {
    const onAbort = (): void => reject(signal.reason as Error);
    if (signal.aborted) onAbort();
    else signal.addEventListener('abort', onAbort);
    response.then(resolve, reject).finally(() => signal.removeEventListener('abort', onAbort));
  });
}

/**
 * Calls `act` for each item, with at most `concurrency` calls in flight. Resolves when all have
 * finished.
 */
export async function forEachConcurrently<T>(
  items: readonly T[],
  concurrency: number,
  act: (item: T) => Promise<void>,
): Promise<void> {
  let next = 0;
  const work = async (): Promise<void> => {
    while (next < items.length) await act(items[next++] as T);
  };
  await Promise.all(Array.from({ length: Math.min(concurrency, items.length) }, work));
}

/**
 * Varies an interval by up to a tenth in either direction, so that nodes do not act at the same
 * time.
 */
export function addJitter(intervalMs: number, random: Random): number {
  return intervalMs * (1 + 0.1 * (2 * random.fraction() - 1));
}

/**
 * The human-readable reason why a step cannot complete yet. A step that succeeds returns undefined
 * instead.
 */
export interface BlockedReason {
  readonly blocked: string;
}
