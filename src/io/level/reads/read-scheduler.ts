import { systemClock, type Clock } from '../../ports/clock.js';
import { sleep, systemTimers, type Timers } from '../../ports/timers.js';

/** Starts the next read of a call, and returns whether more are left. */
type StartNextRead = () => boolean;

/**
 * Keeps reads from filling the thread pool of Node.js, whose single queue would make a commit wait
 * behind all of them. Calls take turns, so a call with one read does not wait for one with many.
 */
export class ReadScheduler {
  readonly #waiting: StartNextRead[] = [];
  readonly #unfinished = new Set<Promise<unknown>>();
  #running = 0;

  constructor(private readonly maxReads: () => number) {}

  /** Runs `read`, which may use one thread and must not throw synchronously. */
  async run<T>(read: () => Promise<T>): Promise<T> {
    return (await this.runMany(1, read))[0] as T;
  }

  /** Like {@link run}, for each index below `count`. Settles only when all reads have ended. */
  runMany<T>(count: number, read: (index: number) => Promise<T>): Promise<T[]> {
    if (count === 0) return Promise.resolve([]);
    const done = new Promise<T[]>((resolve) => {
      const reads: Promise<T>[] = [];
      let remaining = count;
      const onEnded = (): void => {
        this.#running -= 1;
        this.#startWaiting();
        if (--remaining > 0) return;
        this.#unfinished.delete(done);
        resolve(Promise.all(reads));
      };
      this.#waiting.push(() => {
        const reading = read(reads.length);
        reading.then(onEnded, onEnded);
        return reads.push(reading) < count;
      });
    });
    this.#unfinished.add(done);
    this.#startWaiting();
    return done;
  }

  /** Resolves when the calls made so far have ended. Later calls do not delay it. */
  afterEarlierReads(): Promise<unknown> {
    return Promise.allSettled(this.#unfinished);
  }

  /**
   * Returns a function for background work to await before each of its own disk reads. It lets the
   * calls in flight go first, but waits no longer than the previous step took, so the work keeps at
   * least half of its speed.
   */
  createPause(clock: Clock = systemClock, timers: Timers = systemTimers): () => Promise<void> {
    let resumedAtMs = clock.monotonicMs();
    return async () => {
      if (this.#unfinished.size > 0)
        await Promise.race([
          this.afterEarlierReads(),
          sleep(timers, clock.monotonicMs() - resumedAtMs),
        ]);
      resumedAtMs = clock.monotonicMs();
    };
  }

  #startWaiting(): void {
    const limit = this.maxReads();
    for (; this.#running < limit && this.#waiting.length > 0; this.#running++) {
      const startNext = this.#waiting.shift() as StartNextRead;
      if (startNext()) this.#waiting.push(startNext);
    }
  }
}
