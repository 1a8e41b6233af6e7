import { KvError } from '../../core/errors.js';
import type { Connection } from '../connection.js';
import { overloaded, REFUSAL_MS } from '../../core/load/admission.js';

/** By default so many runs are worked on at once. With fewer, shared commits would not be full. */
const [LEAST, MOST] = [40, 64];
/** A run that finds others waiting is refused if it would wait for more than this share of its time. */
const WAITING_SHARE = 0.05;
/** For so long after a refusal the overload counts as lasting, also if nobody waits just then. */
const OVERLOAD_MS = 1_000;
/** A wait that takes longer is spent outside the cluster, as far as a saga can tell. */
const LEND_AFTER_MS = 20;

export interface Place {
  /** Set by the run if another client has come first on one of its keys. */
  hasRivals: boolean;
  /** Calls `wait`, which does not burden the cluster. If that takes long, others may use the place. */
  lendDuring<T>(wait: () => T): Promise<Awaited<T>>;
  giveBack(): void;
}

/**
 * Bounds how many runs of a saga are worked on at once. Others wait, first come, first served.
 *
 * A run that has begun is never refused. If other clients use its keys too, more runs only make the
 * backlog longer. So unless the user has fixed their number, there are fewer places then.
 */
export class Places {
  #count: number;
  #taken = 0;
  #freed = 0;
  /** Aborting one hands it a place. */
  readonly #waiting = new Set<AbortController>();
  #waitingSinceMs = 0;
  #refusedMs = -Infinity;
  /** The moving mean of how long a place is kept. Each burst begins without it, so is accepted whole. */
  #keptMs: number | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly fixedCount: number | undefined,
  ) {
    this.#count = fixedCount ?? MOST;
  }

  /**
   * Rejects with OVERLOADED if the wait would be long or no place becomes free for `timeoutMs`, and
   * with CANCELLED if the signal fires first.
   */
  async take(timeoutMs: number, signal: AbortSignal): Promise<Place> {
    const { connection } = this;
    if (this.#taken < this.#count && this.#waiting.size === 0) this.#taken++;
    else if (!(await this.#wait(timeoutMs, signal))) throw this.#refusal(signal);
    let takenMs = connection.nowMs();
    const place: Place = {
      hasRivals: false,
      giveBack: () => this.#giveBack(connection.nowMs() - takenMs, place.hasRivals),
      lendDuring: async <T>(wait: () => T): Promise<Awaited<T>> => {
        if (this.fixedCount !== undefined) return await wait();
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
    return place;
  }

  async #wait(timeoutMs: number, signal: AbortSignal): Promise<boolean> {
    const nowMs = this.connection.nowMs();
    if (this.#waiting.size === 0 && nowMs - this.#refusedMs > OVERLOAD_MS) {
      this.#keptMs = undefined;
      // No run can end while the caller is still making the calls of a burst, so that time does not count.
      this.#waitingSinceMs = Infinity;
      this.connection.timers.turn(() => (this.#waitingSinceMs = this.connection.nowMs()));
    }
    const keptMs = this.#keptMs ?? Math.max(nowMs - this.#waitingSinceMs, 0);
    if ((this.#waiting.size / this.#count) * keptMs > WAITING_SHARE * timeoutMs) {
      this.#refusedMs = nowMs;
      await this.connection.pause(REFUSAL_MS);
      return false;
    }
    const handed = new AbortController();
    this.#waiting.add(handed);
    let freed;
    do {
      freed = this.#freed;
      await this.connection.pause(timeoutMs, handed.signal, signal);
    } while (this.#waiting.has(handed) && this.#freed > freed && !signal.aborted);
    this.#waiting.delete(handed);
    return handed.signal.aborted;
  }

  #giveBack(keptMs: number, hadRivals: boolean): void {
    this.#keptMs = 0.9 * (this.#keptMs ?? keptMs) + 0.1 * keptMs;
    const wanted = this.#count + (hadRivals ? -2 : 0.25);
    this.#count = this.fixedCount ?? Math.min(Math.max(wanted, LEAST), MOST);
    this.#free();
  }

  #free(): void {
    this.#freed++;
    this.#taken--;
    for (const next of this.#waiting) {
      if (this.#taken >= this.#count) break;
      this.#taken++;
      this.#waiting.delete(next);
      next.abort(this);
    }
  }

  #refusal({ aborted, reason }: AbortSignal): KvError {
    if (aborted) return new KvError('CANCELLED', 'The run has not begun.', { cause: reason });
    return overloaded(
      `${this.#taken} runs of this saga are under way, and ${this.#waiting.size} more wait; this call has begun none`,
      'Try again after a pause, or raise the option concurrency of the saga.',
    );
  }
}
