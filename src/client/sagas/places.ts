import { KvError } from '../../core/errors.js';
import type { Connection } from '../connection.js';

/** A run that finds others waiting is refused if it would wait for more than this share of its time. */
const WAITING_SHARE = 0.1;
/** A refusal takes so long, or a caller that tries again at once would block the event loop. */
const REFUSAL_MS = 10;
/** A wait that takes longer is spent outside the cluster, as far as a saga can tell. */
const LEND_AFTER_MS = 20;

export interface Place {
  /** Calls `wait`, which does not burden the cluster. If that takes long, others may use the place. */
  lendDuring<T>(wait: () => T): Promise<Awaited<T>>;
  giveBack(): void;
}

/** Bounds how many runs of a saga are worked on at once. Others wait, first come, first served. */
export class Places {
  #taken = 0;
  #freed = 0;
  /** Aborting one hands it a place. */
  readonly #waiting = new Set<AbortController>();
  /** The moving mean of how long a place is kept. Known only while runs wait. */
  #keptMs: number | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly count: number,
    private readonly lends: boolean,
  ) {}

  /**
   * Rejects with OVERLOADED if the wait would be long or no place becomes free for `timeoutMs`, and
   * with CANCELLED if the signal fires first.
   */
  async take(timeoutMs: number, signal: AbortSignal): Promise<Place> {
    const { connection } = this;
    if (this.#taken < this.count) this.#taken++;
    else if (!(await this.#wait(timeoutMs, signal))) throw this.#refusal(signal);
    let takenMs = connection.nowMs();
    return {
      giveBack: () => this.#giveBack(connection.nowMs() - takenMs),
      lendDuring: async <T>(wait: () => T): Promise<Awaited<T>> => {
        if (!this.lends) return await wait();
        let lentMs: number | undefined;
        const cancel = connection.timers.after(LEND_AFTER_MS, () => {
          lentMs = connection.nowMs();
          this.#free();
        });
        try {
          return await wait();
        } finally {
          cancel();
          // A run that has begun never waits. New runs do, until few enough are left.
          if (lentMs !== undefined) {
            this.#taken++;
            takenMs += connection.nowMs() - lentMs;
          }
        }
      },
    };
  }

  async #wait(timeoutMs: number, signal: AbortSignal): Promise<boolean> {
    if (this.#waiting.size === 0) this.#keptMs = undefined;
    const waitMs = (this.#waiting.size / this.count) * (this.#keptMs ?? 0);
    const isRefused = waitMs > WAITING_SHARE * timeoutMs;
    const handed = new AbortController();
    if (!isRefused) this.#waiting.add(handed);
    let freed;
    do {
      freed = this.#freed;
      await this.connection.pause(isRefused ? REFUSAL_MS : timeoutMs, handed.signal, signal);
    } while (this.#waiting.has(handed) && this.#freed > freed && !signal.aborted);
    this.#waiting.delete(handed);
    return handed.signal.aborted;
  }

  #giveBack(keptMs: number): void {
    this.#keptMs = 0.9 * (this.#keptMs ?? keptMs) + 0.1 * keptMs;
    this.#free();
  }

  #free(): void {
    this.#freed++;
    const [next] = this.#waiting;
    if (next === undefined || this.#taken > this.count) this.#taken--;
    else if (this.#waiting.delete(next)) next.abort();
  }

  #refusal({ aborted, reason }: AbortSignal): KvError {
    if (aborted) return new KvError('CANCELLED', 'The run has not begun.', { cause: reason });
    return new KvError(
      'OVERLOADED',
      `${this.count} runs of this saga are under way, and ${this.#waiting.size} more wait; this call has begun none`,
      { advice: 'Try again after a pause, or raise the option concurrency of the saga.' },
    );
  }
}
