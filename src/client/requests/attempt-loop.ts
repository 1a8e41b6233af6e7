// The SDK's retry and hedging state machine. It decides which node a request is sent to, and
// whether a failure leads to an immediate retry, a backoff or an error. `ClientOperation` extends
// it for gets, writes and commits, and `PageAttempts` for the pages of scans and watches.

import { ERROR_CODES, type ErrorCode } from '../../core/errors.js';
import type { CallKind, NodeResponse } from '../../io/messages/link.js';
import type { Connection } from '../connection/connection.js';
import type { CallClass } from '../connection/nodes/call-class.js';
import type { NodeState } from '../connection/nodes/node-state.js';
import { isInFlight, type PastAttempt } from '../connection/nodes/past-attempt.js';
import { REQUEST_TICK_MS } from '../connection/tuning.js';
import { NODE_FAILURE_CODES } from './failure-summary.js';
import type { HedgedRequest } from './hedging.js';
import type { RequestLimits } from './request-limits.js';
import { type RequestState, getRequestState } from './request-state.js';

/**
 * The state of a request. Cancellation ends it in any phase. In `in-flight`, `pausing` or
 * `draining`, the success of any attempt in flight leads to `succeeded`.
 *
 *   phase      event                                                  next
 *   queued     the request starts                                     in-flight
 *   in-flight  the node is silent, so a hedged attempt is sent        in-flight
 *              the first node fails, and another is healthy           in-flight
 *              the request can be corrected                           in-flight
 *              any other retryable error                              pausing
 *              a non-retryable error                                  draining, or ended
 *   pausing    the backoff ends, and the retry budget allows a retry  in-flight
 *              too little time is left for an attempt                 draining, or ended
 *   draining   an earlier attempt that was in flight fails            ended, or pausing
 *   succeeded  the result is delivered, which a get may delay         ended
 *
 * `in-flight` means that an attempt is in flight. `draining` means that no further attempt will be
 * made, but an earlier one is still in flight. If no node is available, the request goes to
 * `pausing` instead of `in-flight`.
 */
type Phase = 'queued' | 'in-flight' | 'pausing' | 'draining' | 'succeeded' | 'ended';

/** The reason why a request has not succeeded so far. */
interface RequestError extends Pick<NodeResponse, 'message' | 'receipt'> {
  readonly code: ErrorCode;
}

/** A node's error response to one attempt. */
export type AttemptError = RequestError & Pick<NodeResponse, 'outcome' | 'isUnsent'>;

/** With less time left than this, no further attempt is made. */
export const MIN_ATTEMPT_MS = REQUEST_TICK_MS / 2;

const NO_ATTEMPTS: readonly PastAttempt[] = [];
const NO_RESPONSE: RequestError = { code: 'TIMED_OUT', message: '', receipt: undefined };

/**
 * Runs the attempts of one request. A subclass sends them and provides the timer. `Call` is the
 * type of the object that identifies one attempt.
 *
 * When a request is hedged (`hedging.ts`), the attempt at the silent node stays in flight. The
 * first success wins, and the other attempts are canceled.
 */
export abstract class AttemptLoop<Call extends object> implements HedgedRequest {
  // Routing (`NodeRouter.route`) and hedging read these fields to choose a node.
  abstract readonly kind: CallKind;
  abstract readonly key: Uint8Array;
  abstract readonly partition: number;
  abstract readonly callClass: CallClass;
  abstract readonly options: HedgedRequest['options'];
  abstract readonly batchedBytes: number;
  abstract readonly sharesCoordinator: boolean;

  /** The attempts that failed or were hedged. Routing prefers other nodes. */
  tried = NO_ATTEMPTS;
  readonly limits: RequestLimits;
  protected readonly shared: RequestState;
  protected phase: Phase = 'queued';
  protected lastError = NO_RESPONSE;
  /** The number of backoffs so far, which determines the length of the next one. */
  protected backoffCount = 0;
  // The latest attempt is kept in separate fields, so that a request that succeeds on the first try
  // allocates no object for it.
  #call: Call | undefined = undefined;
  #node: NodeState | undefined = undefined;
  #sentAtMs = 0;

  constructor(
    protected readonly connection: Connection,
    /** No retry begins after this time. */
    readonly deadlineMs: number,
    keepsLease = false,
  ) {
    this.shared = getRequestState(connection);
    this.limits = this.shared.limitsOf(keepsLease);
  }

  protected abstract newCall(timeoutMs: number): Call;
  /**
   * Sends an attempt. The subclass must pass the response to {@link onAttemptSucceeded} or
   * {@link onAttemptFailed}, but only after this method has returned.
   */
  protected abstract send(node: NodeState, call: Call, timeoutMs: number): void;
  protected abstract cancel(node: NodeState, call: Call): void;
  /** Schedules {@link wake} for `atMs`, replacing any earlier schedule. Infinity means never. */
  protected abstract sleepUntil(atMs: number): void;
  /** Ends the request with an error built from `lastError` and `tried`. */
  protected abstract giveUp(): void;

  get hasEnded(): boolean {
    return this.phase === 'ended';
  }

  /** False once the request has succeeded or ended, after which responses are ignored. */
  protected get awaitsResponse(): boolean {
    return this.phase !== 'succeeded' && this.phase !== 'ended';
  }

  /** Makes the first attempt, or that of a corrected request. Neither needs the retry budget. */
  protected begin(nowMs: number): void {
    const node = this.route(nowMs);
    if (node === undefined) this.#awaitNode(nowMs);
    else this.#startAttempt(node, nowMs);
  }

  wake(nowMs: number): void {
    if (this.phase === 'in-flight') this.#hedge(this.#node as NodeState, nowMs);
    else this.retry(nowMs);
  }

  /** Returns the node for the next attempt, or undefined if none is available. */
  protected route(nowMs: number): NodeState | undefined {
    return this.connection.router.route(this, nowMs);
  }

  /** Returns a node to hedge to while `node` has not responded, or undefined to keep waiting. */
  protected chooseHedgeNode(
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): NodeState | undefined {
    return this.shared.hedging.chooseHedgeNode(this, node, sentAtMs, nowMs);
  }

  #startAttempt(node: NodeState, nowMs: number): void {
    // Choosing a node may run an application callback, which may have canceled the request.
    if (this.hasEnded) return;
    // A timeout is a whole number of milliseconds, and at least 1 even if the deadline has passed.
    const timeoutMs = Math.max(Math.ceil(this.deadlineMs - nowMs), 1);
    const call = this.newCall(timeoutMs);
    this.phase = 'in-flight';
    this.#call = call;
    this.#node = node;
    this.#sentAtMs = nowMs;
    this.#scheduleHedgeCheck(node, nowMs);
    this.send(node, call, timeoutMs);
  }

  #scheduleHedgeCheck(node: NodeState, nowMs: number): void {
    const { hedging } = this.shared;
    this.sleepUntil(hedging.nextCheckMs(this.callClass, node, this.#sentAtMs, nowMs));
  }

  #hedge(node: NodeState, nowMs: number): void {
    const other = this.chooseHedgeNode(node, this.#sentAtMs, nowMs);
    if (other === undefined) return this.#scheduleHedgeCheck(node, nowMs);
    this.tried = this.allAttempts();
    this.lastError = NO_RESPONSE;
    this.#startAttempt(other, nowMs);
  }

  protected isLatest(call: Call): boolean {
    return this.phase === 'in-flight' && call === this.#call;
  }

  /** Records that an attempt has succeeded, and how long its node took. */
  protected onAttemptSucceeded(call: Call): void {
    const nowMs = this.connection.nowMs();
    let node = this.#node as NodeState;
    let sentAtMs = this.#sentAtMs;
    if (!this.isLatest(call)) {
      // A hedged request got its response from an earlier attempt. That attempt's node gets the
      // latency sample. All other attempts go into `tried`, so that `endAttempts` cancels them.
      const winner = this.tried.find((past) => past.call === call) as PastAttempt;
      ({ node, sentAtMs } = winner);
      this.tried = this.allAttempts().filter((past) => past !== winner);
    }
    this.phase = 'succeeded';
    node.health.responseTimes[this.callClass].recordLatency(nowMs - sentAtMs, nowMs);
  }

  /** Records that an attempt has failed, and decides what to do next. */
  protected onAttemptFailed(call: Call, error: AttemptError): void {
    if (!this.isLatest(call)) return this.#onEarlierAttemptFailed(call, error);
    const { code, outcome, message, receipt } = error;
    const node = this.#node as NodeState;
    const nowMs = this.connection.nowMs();
    this.phase = 'pausing';
    if (code === 'TIMED_OUT' && error.isUnsent) {
      // The link ran out of time before it sent the attempt, so there is no attempt to record.
      this.lastError = { ...this.lastError, code, message };
      return this.giveUp();
    }
    this.lastError = error;
    const sentAtMs = this.#sentAtMs;
    this.tried = [...this.tried, { node, call, sentAtMs, outcome, code, message, receipt }];
    if (code === 'QUARANTINED') node.onQuarantined();
    // A timeout may be due to a hot key, a long page or a short deadline, so it does not count
    // against the node. Only a probe can tell whether the node is slow.
    else if (NODE_FAILURE_CODES.has(code) && code !== 'TIMED_OUT')
      node.health.onRequestFailed(nowMs);
    this.#continueAfterError(node, nowMs);
    if (code === 'NO_QUORUM' && !this.hasEnded) this.onNoQuorum(node, nowMs);
  }

  /**
   * Records the failure of an earlier attempt, which stayed in flight when the request was hedged.
   * The error's `outcome` may show that the attempt had no effect.
   */
  #onEarlierAttemptFailed(call: Call, { code, outcome, message, receipt }: AttemptError): void {
    const attempt = this.tried.find((past) => past.call === call);
    if (attempt === undefined) return;
    Object.assign(attempt, { code, outcome, message, receipt });
    if (this.phase === 'draining') this.#continueAfterError(attempt.node, this.connection.nowMs());
  }

  /**
   * Called when `node` could not reach enough replicas. The node itself may be cut off from the
   * cluster. So the SDK probes the node, and prefers other nodes if it is lagging.
   */
  protected onNoQuorum(node: NodeState, _nowMs: number): void {
    this.connection.lagging.probe(node, this.key);
  }

  /** Whether another attempt may succeed after an error with this code. */
  protected isRetryable(code: ErrorCode): boolean {
    return ERROR_CODES[code].retryable || NODE_FAILURE_CODES.has(code);
  }

  /** Corrects the request after an error that is no failure. Returns false for any other error. */
  protected tryCorrect(_code: ErrorCode): boolean {
    return false;
  }

  /** Chooses between retrying now, backing off and giving up, after an error from `node`. */
  #continueAfterError(node: NodeState, nowMs: number): void {
    const { code } = this.lastError;
    if (this.tryCorrect(code)) return this.begin(nowMs);
    if (!this.isRetryable(code)) return this.drain();
    if (code === 'CLOCK_DRIFT') {
      // The pause of at least two timer ticks leaves time to measure the clocks of the nodes again.
      this.connection.resyncClock();
      return this.pause(nowMs, 2 * REQUEST_TICK_MS);
    }
    const isFirstFailure = NODE_FAILURE_CODES.has(code) && this.tried.length === 1;
    if (isFirstFailure && this.connection.router.hasOtherHealthyNode(node, nowMs))
      this.retry(nowMs);
    else this.pause(nowMs);
  }

  /** Makes another attempt if the retry budget allows it, and otherwise backs off. */
  protected retry(nowMs: number): void {
    if (this.deadlineMs - nowMs < MIN_ATTEMPT_MS) return this.timeOut();
    const node = this.route(nowMs);
    if (node === undefined) this.#awaitNode(nowMs);
    // A retry needs a token from the connection's retry budget, which prevents retry storms.
    else if (this.tried.length > 0 && !this.limits.retries.withdraw(nowMs)) this.pause(nowMs);
    else this.#startAttempt(node, nowMs);
  }

  /** Backs off because no node is connected. */
  #awaitNode(nowMs: number): void {
    const { connection } = this;
    if (!this.tried.some(isInFlight)) {
      const message = `no node is connected: ${connection.describeUnreachable()}`;
      this.lastError = {
        code: connection.unreachableCode(),
        message,
        receipt: this.lastError.receipt,
      };
    }
    this.pause(nowMs);
  }

  /** Backs off for a randomized, growing delay, or times out if too little time is left. */
  protected pause(nowMs: number, minDelayMs = 0): void {
    if (this.hasEnded) return;
    this.phase = 'pausing';
    const remainingMs = this.deadlineMs - nowMs;
    if (remainingMs < MIN_ATTEMPT_MS) return this.timeOut();
    const delayMs = Math.max(this.connection.backoffMs(this.backoffCount++), minDelayMs);
    // At most half of the remaining time, so that the last attempt has time too.
    this.sleepUntil(nowMs + Math.min(delayMs, remainingMs / 2));
  }

  /** Called when too little time is left for another attempt. */
  protected timeOut(): void {
    this.drain();
  }

  /**
   * Stops making attempts. Gives up now, unless an earlier attempt is still in flight.
   *
   * For example, the attempt at n1 is slow, and n2 rejects the hedged attempt. n1 may still
   * succeed: n2 may have been stricter, because a hedged write is never fresh.
   */
  protected drain(): void {
    if (!this.tried.some(isInFlight)) return this.giveUp();
    this.phase = 'draining';
    this.sleepUntil(Infinity);
  }

  /**
   * Returns all attempts, including the latest. Those in flight get a message that says how long
   * they have waited.
   */
  protected allAttempts(): readonly PastAttempt[] {
    const attempts = [...this.tried];
    if (this.phase === 'in-flight') {
      const [node, call, sentAtMs] = [this.#node as NodeState, this.#call as Call, this.#sentAtMs];
      attempts.push({ node, call, sentAtMs, outcome: 'unknown', code: undefined, message: '' });
    }
    for (const open of attempts.filter(isInFlight))
      open.message = `no answer in ${Math.round(this.connection.nowMs() - open.sentAtMs)} ms`;
    return attempts;
  }

  /** Cancels the attempts that are still in flight, and enters `phase`. */
  protected endAttempts(phase: 'succeeded' | 'ended'): void {
    const wasInFlight = this.phase === 'in-flight';
    this.phase = phase;
    for (const past of this.tried) if (isInFlight(past)) this.cancel(past.node, past.call as Call);
    if (wasInFlight) this.cancel(this.#node as NodeState, this.#call as Call);
    if (phase === 'succeeded') this.tried = NO_ATTEMPTS;
  }
}
