import { allowManyListeners } from '../io/abort-listeners.js';
import type { CancelTimer } from '../io/ports/timers.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import { Signal } from './signal.js';
import type { Random } from '../io/ports/random.js';

/** A part of a node that works in the background. It does nothing before it is started. */
export interface BackgroundPart {
  start(): void;
  /** Gives up whatever the part waits for. Resolves when the part no longer uses the replica. */
  stop(): Promise<void>;
}

type Ports = Pick<SystemPorts, 'timers' | 'log'>;

/** Does some work again and again, with pauses: never twice at once, and again after a failure. */
export abstract class Loop<Options extends Ports> implements BackgroundPart {
  /** The work, as the subject of a sentence in the log: `the scrub` failed. */
  protected abstract readonly name: string;
  readonly #abort = new AbortController();
  /** Undefined while there is no pause. */
  #cancelPause: CancelTimer | undefined;
  #working: Promise<void> = Promise.resolve();
  /** Why the last piece of work failed, if it did. The same failure is logged once. */
  #problem: string | undefined;

  constructor(protected readonly options: Options) {}

  /** The pause before the next piece of work. */
  protected abstract pauseMs(): number;

  /**
   * The signal is aborted when the loop stops. Work that waits must end then, or the node would
   * stop late. {@link untilAborted} and `sleep` (io/ports/timers.ts) take the signal, and reject.
   */
  protected abstract work(signal: AbortSignal): Promise<unknown>;

  start(): void {
    this.#cancelPause = this.options.timers.after(this.pauseMs(), () => {
      this.#cancelPause = undefined;
      this.#working = this.#work();
    });
  }

  /** Begins the pause anew, with a new length. Changes nothing while there is no pause. */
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
      this.#problem = undefined;
    } catch (error) {
      const problem = String(error);
      if (!signal.aborted && problem !== this.#problem) {
        log.warn({ event: 'task.failed', err: error }, `${this.name} failed, and is tried again`);
      }
      this.#problem = problem;
    }
    if (!signal.aborted) this.start();
  }
}

/** Work that runs from the start of the node until it is done, and waits for news in between. */
export abstract class Task<Options extends Ports> implements BackgroundPart {
  readonly #abort = new AbortController();
  /** Aborted when the task stops. */
  protected readonly signal: AbortSignal = this.#abort.signal;
  protected readonly wake: Signal;
  #running: Promise<void> = Promise.resolve();

  constructor(protected readonly options: Options) {
    this.wake = new Signal(options.timers);
  }

  protected abstract run(): Promise<void>;

  /** `run` has rejected, and not because of a stop. It is not run again. */
  protected abstract failed(error: unknown): void;

  start(): void {
    this.#running = this.run().catch((error: unknown) => {
      if (!this.signal.aborted) this.failed(error);
    });
  }

  /** Something that the task may be waiting for has changed. */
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
 * Waits for `answer`, but no longer than until the signal is aborted: then it rejects. For answers
 * of other nodes, which may take until their deadline.
 */
export function untilAborted<T>(answer: Promise<T>, signal: AbortSignal): Promise<T> {
  // A task may wait for many peers at once.
  allowManyListeners(signal);
  return new Promise((resolve, reject) => {
    const onAbort = (): void => reject(signal.reason as Error);
    if (signal.aborted) onAbort();
    else signal.addEventListener('abort', onAbort);
    answer.then(resolve, reject).finally(() => signal.removeEventListener('abort', onAbort));
  });
}

/** Calls `act` for each item, several at once. Resolves when all are finished. */
export async function forEachAtOnce<T>(
  items: readonly T[],
  atOnce: number,
  act: (item: T) => Promise<void>,
): Promise<void> {
  let next = 0;
  const work = async (): Promise<void> => {
    while (next < items.length) await act(items[next++] as T);
  };
  await Promise.all(Array.from({ length: Math.min(atOnce, items.length) }, work));
}

/** Varies an interval by up to a tenth, so that nodes do not act at the same time. */
export function jittered(intervalMs: number, random: Random): number {
  return intervalMs * (1 + 0.1 * (2 * random.fraction() - 1));
}

/** Why a step could not be completed, for people. A step that succeeds returns undefined. */
export interface Obstacle {
  readonly blocked: string;
}
