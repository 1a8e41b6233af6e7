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
  /** Not a Set, whose discarded tables would keep the results alive until a full collection. */
  readonly #unfinished: Promise<unknown>[] = [];
  #running = 0;

  constructor(private readonly maxReads: () => number) {}

  /** Runs `read`, which may use one thread and must not throw synchronously. */
  run<T>(read: () => Promise<T>): Promise<T> {
    if (this.#waiting.length > 0 || this.#running >= this.maxReads())
      return this.runMany(1, read).then(([result]) => result as T);
    this.#running += 1;
    const reading = read();
    const onEnded = (): void => {
      this.#onReadEnded();
      this.#onCallEnded(reading);
    };
    reading.then(onEnded, onEnded);
    this.#unfinished.push(reading);
    return reading;
  }

  /** Like {@link run}, for each index below `count`. Settles only when all reads have ended. */
  runMany<T>(count: number, read: (index: number) => Promise<T>): Promise<T[]> {
    if (count === 0) return Promise.resolve([]);
    const done = new Promise<T[]>((resolve) => {
      const reads: Promise<T>[] = [];
      let remaining = count;
      const onEnded = (): void => {
        this.#onReadEnded();
        if (--remaining > 0) return;
        this.#onCallEnded(done);
        resolve(Promise.all(reads));
      };
      this.#waiting.push(() => {
        const reading = read(reads.length);
        reading.then(onEnded, onEnded);
        return reads.push(reading) < count;
      });
    });
    this.#unfinished.push(done);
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
      if (this.#unfinished.length > 0)
        await Promise.race([
          this.afterEarlierReads(),
          sleep(timers, clock.monotonicMs() - resumedAtMs),
        ]);
      resumedAtMs = clock.monotonicMs();
    };
  }

  #onReadEnded(): void {
    this.#running -= 1;
    this.#startWaiting();
  }

  #onCallEnded(call: Promise<unknown>): void {
    void this.#unfinished.splice(this.#unfinished.indexOf(call), 1);
  }

  #startWaiting(): void {
    const limit = this.maxReads();
    for (; this.#running < limit && this.#waiting.length > 0; this.#running++) {
      const startNext = this.#waiting.shift() as StartNextRead;
      if (startNext()) this.#waiting.push(startNext);
    }
  }
}
