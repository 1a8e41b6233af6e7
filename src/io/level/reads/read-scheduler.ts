import { systemClock, type Clock } from '../../ports/clock.js';
import { sleep, systemTimers, type Timers } from '../../ports/timers.js';

/** Starts the next read of one `runMany`, and returns whether more are left. */
type StartNextRead = () => boolean;

/**
 * Limits how many reads run at once. The thread pool of Node.js has a single queue, so a commit
 * would otherwise wait behind all reads.
 *
 * A *call* is one use of {@link run} or {@link runMany}. Waiting calls take turns to start a read,
 * so a call with one read does not wait for the whole of a call with many.
 */
export class ReadScheduler {
  readonly #waiting: StartNextRead[] = [];
  /**
   * The results of the unfinished calls. This is not a Set, because a Set's discarded hash tables
   * would keep the results in memory until a full garbage collection.
   */
  readonly #unfinished: Promise<unknown>[] = [];
  #running = 0;

  constructor(private readonly maxReads: () => number) {}

  /** Runs `read`, which may use one thread and must not throw synchronously. */
  run<T>(read: () => Promise<T>): Promise<T> {
    if (this.#waiting.length > 0 || this.#running >= this.maxReads())
      return this.runMany(/* count */ 1, read).then(([result]) => result as T);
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
        reads.push(reading);
        return reads.length < count;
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
   * Returns a function for background work to await before each of its own disk reads. The function
   * lets the calls in flight go first. It waits no longer than the work ran since the last pause,
   * so the work keeps at least half of its speed.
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
