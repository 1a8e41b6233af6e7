import type { Clock } from '../../io/ports/clock.js';

const PERIOD_MS = 60_000;

/**
 * Lets short pages fill the record cache once a minute. Scans that would fill it faster displace their
 * records before they read them again, so the copying would only slow them down.
 */
export class CacheAllowance {
  #usedBytes = 0;
  #sinceMs = Number.NEGATIVE_INFINITY;

  constructor(
    private readonly clock: Clock,
    private readonly cacheBytes: number,
  ) {}

  get isLeft(): boolean {
    return this.#usedBytes < this.cacheBytes || this.#hasLapsed;
  }

  use(bytes: number): void {
    if (this.#hasLapsed) {
      this.#sinceMs = this.clock.monotonicMs();
      this.#usedBytes = 0;
    }
    this.#usedBytes += bytes;
  }

  get #hasLapsed(): boolean {
    return this.clock.monotonicMs() - this.#sinceMs >= PERIOD_MS;
  }
}
