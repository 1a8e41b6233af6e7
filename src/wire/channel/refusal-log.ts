import type { Log } from '../../io/ports/log.js';
import type { CancelTimer, Timers } from '../../io/ports/timers.js';

/**
 * A refused client retries every few seconds. If it makes no attempt for one to two of these
 * intervals, its refusal is forgotten, and the next one is logged again.
 */
const FORGET_MS = 60_000;
/** The number of refusals that are remembered per interval. Any others are logged every time. */
const MOST_KNOWN = 256;

/**
 * Logs that the server has refused a client's channel: once per host and reason, not for every
 * retry.
 */
export class RefusalLog {
  readonly stop: CancelTimer;
  readonly #log: Log;
  #recent = new Set<string>();
  #earlier: ReadonlySet<string> = new Set();

  constructor(log: Log, timers: Timers) {
    this.#log = log;
    this.stop = timers.every(FORGET_MS, () => {
      this.#earlier = this.#recent;
      this.#recent = new Set();
    });
  }

  /** `from` is the client's address. Its port is ignored, because it differs for each attempt. */
  refused(code: string, from: string, message: string): void {
    const what = `${from.replace(/:\d+$/, '')} ${message}`;
    const isKnown = this.#recent.has(what) || this.#earlier.has(what);
    if (this.#recent.size < MOST_KNOWN) this.#recent.add(what);
    if (!isKnown) this.#log.warn({ event: 'channel.refused', code, from }, message);
  }
}
