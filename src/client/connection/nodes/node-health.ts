import { ResponseTimes } from '../../../core/load/response-times.js';
import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { SILENCE_MS, PING_INTERVAL_MS } from '../tuning.js';
import type { CallClass } from './call-class.js';

/**
 * A silent node is probed, and the probe decides whether the node is lagging.
 *
 *   state    event                                          next
 *   healthy  the node is silent, or misses a ping           probing
 *   probing  another node responds clearly faster           lagging
 *            the node keeps up                              healthy
 *   lagging  it keeps up in a later probe, or disconnects   healthy
 */
type HealthState = 'healthy' | 'probing' | 'lagging';

/**
 * Tracks how well one node responds. Requests and probes report their events here, and routing and
 * hedging read the results. All times are from the monotonic clock.
 */
export class NodeHealth {
  /**
   * By class of request: ONE and LOCAL_ONE (`one`), other plain requests (`plain`), pages of scans
   * (`page`), LINEARIZABLE requests (`linear`), and transaction commits (`commit`).
   */
  readonly responseTimes: Readonly<Record<CallClass, ResponseTimes>> = {
    one: new ResponseTimes(),
    plain: new ResponseTimes(),
    page: new ResponseTimes(),
    linear: new ResponseTimes(),
    commit: new ResponseTimes(),
  };
  #state: HealthState = 'healthy';
  /** When the node entered its state. */
  #sinceMs = -Infinity;
  /** After the node has failed a request, routing prefers other nodes until this time. */
  #failingUntilMs = 0;
  /**
   * Since when probe reads have waited without any of them succeeding, or Infinity if none waits.
   */
  #probeWaitingSinceMs = Infinity;
  /** The send times of the latest probe and the latest ping that the node responded to. */
  #respondedProbeSentAtMs = -Infinity;
  #respondedPingSentAtMs = 0;
  /** When {@link beginPing} last allowed a ping. */
  #pingedAtMs = -Infinity;
  /** When the link was last seen transferring a large message. */
  #transferredAtMs = -Infinity;

  get isLagging(): boolean {
    return this.#state === 'lagging';
  }

  /** When the node last responded to a request above ONE, which needs its peers. */
  get lastResponseMs(): number {
    const { plain, page, linear, commit } = this.responseTimes;
    return Math.max(...[plain, page, linear, commit].map((times) => times.lastResponseMs));
  }

  /**
   * Returns true if the caller should probe the node. Returns false if the node is already being
   * probed, or if its last probe has only just ended.
   */
  beginProbe(nowMs: number): boolean {
    if (this.#state !== 'healthy' || nowMs - this.#sinceMs < SILENCE_MS.plain) return false;
    this.#enter('probing', nowMs);
    return true;
  }

  becomeLagging(nowMs: number): void {
    if (this.#state === 'probing') this.#enter('lagging', nowMs);
  }

  becomeHealthy(nowMs: number): void {
    this.#enter('healthy', nowMs);
  }

  #enter(state: HealthState, nowMs: number): void {
    this.#state = state;
    this.#sinceMs = nowMs;
  }

  onOpened(): void {
    this.#failingUntilMs = 0;
  }

  onRequestFailed(nowMs: number): void {
    this.#failingUntilMs = nowMs + LONG_SILENCE_MS;
  }

  /** A large message that is still being transferred counts as progress. */
  onTransferring(nowMs: number): void {
    this.#transferredAtMs = nowMs;
  }

  onProbeReadSent(nowMs: number): void {
    this.#probeWaitingSinceMs = Math.min(this.#probeWaitingSinceMs, nowMs);
  }

  onProbeReadServed(): void {
    this.#probeWaitingSinceMs = Infinity;
  }

  onProbeResponse(sentAtMs: number): void {
    this.#respondedProbeSentAtMs = sentAtMs;
  }

  /** Returns whether the caller should ping, because no ping has begun after `sinceMs`. */
  beginPing(sinceMs: number, nowMs: number): boolean {
    if (this.#pingedAtMs > sinceMs) return false;
    this.#pingedAtMs = nowMs;
    return true;
  }

  onPong(sentAtMs: number): void {
    this.#respondedPingSentAtMs = sentAtMs;
  }

  respondedToPingAfter(sentAtMs: number): boolean {
    return this.#respondedPingSentAtMs > sentAtMs;
  }

  /** Whether the node has responded to no ping of the last two ping intervals. */
  missesPings(nowMs: number): boolean {
    return nowMs - this.#respondedPingSentAtMs > 2 * PING_INTERVAL_MS;
  }

  respondedToProbeAfter(sentAtMs: number): boolean {
    return this.#respondedProbeSentAtMs > sentAtMs;
  }

  /**
   * Returns when the node last showed progress on this class of requests, but at least `sentAtMs`.
   */
  lastProgressMs(callClass: CallClass, sentAtMs: number): number {
    return Math.max(sentAtMs, this.responseTimes[callClass].lastResponseMs, this.#transferredAtMs);
  }

  isLaggingOrFailing(nowMs: number): boolean {
    return this.isLagging || this.#failingUntilMs > nowMs;
  }

  /**
   * Whether a node that has responded to no commit since `silentAtMs` may be merely busy. Its
   * commits are then only queued, and a hedge could abort them. The node counts as busy until probe
   * reads have waited for as long as one commit takes, or for `maxMs`. If no probe read is waiting,
   * it always counts as busy.
   */
  isOnlyBusy(silentAtMs: number, maxMs: number, nowMs: number): boolean {
    // If the node kept serving probes for a while without finishing a commit, then a commit takes
    // at least that long.
    const servedWhileSilentMs = this.#probeWaitingSinceMs - silentAtMs;
    const commitMs = Math.max(this.responseTimes.commit.typicalMs, servedWhileSilentMs);
    return nowMs - this.#probeWaitingSinceMs < Math.min(commitMs, maxMs);
  }
}
