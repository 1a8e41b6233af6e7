import type { Log } from '../../io/ports/log.js';
import type { CancelTimer, Timers } from '../../io/ports/timers.js';

/**
 * A refused client retries every few seconds. If it makes no attempt for one to two of these
 * intervals, its refusal is forgotten, and the next one is logged again.
 */
const DEDUP_INTERVAL_MS = 60_000;
/** The number of refusals that are remembered per interval. Any others are logged every time. */
const MAX_REMEMBERED_REFUSALS = 256;

/**
 * Logs that the server has refused a client's channel (the gRPC stream for its calls): once per
 * host and reason, not for every retry. It remembers the refusals of the current and the previous
 * interval.
 */
export class RefusalLog {
  readonly stop: CancelTimer;
  readonly #log: Log;
  #currentInterval = new Set<string>();
  #previousInterval: ReadonlySet<string> = new Set();

  constructor(log: Log, timers: Timers) {
    this.#log = log;
    this.stop = timers.every(DEDUP_INTERVAL_MS, () => {
      this.#previousInterval = this.#currentInterval;
      this.#currentInterval = new Set();
    });
  }

  /**
   * Logs the refusal unless it is a repeat. The client's port is ignored, because it differs for
   * each attempt.
   */
  record(code: string, clientAddress: string, message: string): void {
    const dedupKey = `${clientAddress.replace(/:\d+$/, '')} ${message}`;
    const isRepeat = this.#currentInterval.has(dedupKey) || this.#previousInterval.has(dedupKey);
    if (this.#currentInterval.size < MAX_REMEMBERED_REFUSALS) this.#currentInterval.add(dedupKey);
    if (!isRepeat) this.#log.warn({ event: 'channel.refused', code, from: clientAddress }, message);
  }
}
