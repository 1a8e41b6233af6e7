import { ERROR_CODES, type ErrorCode } from '../../core/errors.js';
import type { CallKind, NodeAnswer } from '../../io/messages/link.js';
import type { Connection } from '../connection.js';
import type { CallClass } from '../routing/call-class.js';
import type { NodeState } from '../routing/node-state.js';
import { SWEEP_MS } from '../tuning.js';
import { FAILURES_OF_THE_NODE, isOpen, type PastAttempt } from './attempts.js';
import type { HedgedRequest } from './hedging.js';

/**
 * Where a request is. In any phase it ends if its caller cancels it. While `asking`, `pausing` or
 * `draining`, the success of any open attempt leads to `answered`.
 *
 *   phase     event                                                  next
 *   queued    it starts                                              asking
 *   asking    the node is silent, and another is asked as well       asking
 *             the first node fails, and another is healthy           asking
 *             any other refusal that may pass                        pausing
 *             a refusal that will not pass                           draining, or ended
 *   pausing   the backoff is over, and the retry budget has room     asking
 *             too little time is left for an attempt                 draining, or ended
 *   draining  an attempt that was still open is refused              ended, or pausing
 *   answered  the caller gets the result; a get may hold it a while  ended
 *
 * A request is `draining` if it makes no further attempt, but an earlier one is still open. If there
 * is no node to ask, it is `pausing` in place of `asking`.
 */
type Phase = 'queued' | 'asking' | 'pausing' | 'draining' | 'answered' | 'ended';

/** Why a request has not succeeded so far. */
interface Setback extends Pick<NodeAnswer, 'message' | 'receipt'> {
  readonly code: ErrorCode;
}

type Refusal = Setback & Pick<NodeAnswer, 'outcome' | 'isUnsent'>;

/** With less time left than this, no further attempt is made. */
export const MIN_ATTEMPT_MS = SWEEP_MS / 2;

const NO_ATTEMPTS: readonly PastAttempt[] = [];
const NO_ANSWER: Setback = { code: 'TIMED_OUT', message: '', receipt: undefined };

/**
 * The attempts of one request: which node is asked when, and what follows a refusal. A subclass
 * makes the calls and keeps the time. A `Call` is the object that stands for one attempt.
 *
 * An attempt at a silent node stays open while another node is asked (`hedging.ts`). The first
 * success counts, and the other attempts are cancelled.
 */
export abstract class AttemptLoop<Call extends object> implements HedgedRequest {
  abstract readonly kind: CallKind;
  abstract readonly key: Uint8Array;
  abstract readonly keyHash: number;
  abstract readonly callClass: CallClass;
  abstract readonly options: HedgedRequest['options'];
  abstract readonly batchedBytes: number;
  abstract readonly sharesCoordinator: boolean;

  /** The attempts that were refused or hedged. Routing prefers other nodes. */
  tried = NO_ATTEMPTS;
  protected phase: Phase = 'queued';
  protected setback = NO_ANSWER;
  protected pauses = 0;
  // The latest attempt. It is in fields, so that a request that succeeds at once needs no object for it.
  #call: Call | undefined = undefined;
  #node: NodeState | undefined = undefined;
  #sentAtMs = 0;

  constructor(
    protected readonly connection: Connection,
    /** No retry begins after this time. */
    readonly deadlineMs: number,
  ) {}

  protected abstract newCall(timeoutMs: number): Call;
  /** The answer must be passed to {@link accept} or {@link refused}, after this has returned. */
  protected abstract send(node: NodeState, call: Call, nowMs: number, timeoutMs: number): void;
  protected abstract cancel(node: NodeState, call: Call): void;
  /** Has {@link wake} called at `atMs`, in place of any earlier time. Infinity: never. */
  protected abstract sleepUntil(atMs: number): void;
  /** Ends the request with the error that `setback` and `tried` describe. */
  protected abstract giveUp(): void;

  get hasEnded(): boolean {
    return this.phase === 'ended';
  }

  /** False once answers no longer matter. */
  protected get awaitsAnswer(): boolean {
    return this.phase !== 'answered' && this.phase !== 'ended';
  }

  /** Makes the first attempt. */
  protected begin(nowMs: number): void {
    const node = this.route(nowMs);
    if (node === undefined) this.#awaitNode(nowMs);
    else this.#ask(node, nowMs);
  }

  wake(nowMs: number): void {
    if (this.phase === 'asking') this.#hedge(this.#node as NodeState, nowMs);
    else this.retry(nowMs);
  }

  /** The node for the next attempt; undefined if there is none. */
  protected route(nowMs: number): NodeState | undefined {
    return this.connection.map.route(this, nowMs);
  }

  /** The node to ask as well, while `node` has not answered; undefined to go on waiting. */
  protected second(node: NodeState, sentAtMs: number, nowMs: number): NodeState | undefined {
    return this.connection.hedging.second(this, node, sentAtMs, nowMs);
  }

  #ask(node: NodeState, nowMs: number): void {
    // Choosing a node may call back the caller, who may cancel.
    if (this.hasEnded) return;
    const timeoutMs = Math.max(Math.ceil(this.deadlineMs - nowMs), 1);
    const call = this.newCall(timeoutMs);
    this.phase = 'asking';
    this.#call = call;
    this.#node = node;
    this.#sentAtMs = nowMs;
    this.#awaitAnswer(node, nowMs);
    this.send(node, call, nowMs, timeoutMs);
  }

  #awaitAnswer(node: NodeState, nowMs: number): void {
    const { hedging } = this.connection;
    this.sleepUntil(hedging.nextLookMs(this.callClass, node, this.#sentAtMs, nowMs));
  }

  #hedge(node: NodeState, nowMs: number): void {
    const other = this.second(node, this.#sentAtMs, nowMs);
    if (other === undefined) return this.#awaitAnswer(node, nowMs);
    this.tried = this.allAttempts();
    this.setback = NO_ANSWER;
    this.#ask(other, nowMs);
  }

  /** Whether `call` is the latest attempt, and unanswered. */
  protected isLatest(call: Call): boolean {
    return this.phase === 'asking' && call === this.#call;
  }

  /** Takes the success of an attempt, and notes how long its node took. */
  protected accept(call: Call): void {
    const nowMs = this.connection.nowMs();
    let node = this.#node as NodeState;
    let sentAtMs = this.#sentAtMs;
    if (!this.isLatest(call)) {
      const won = this.tried.find((past) => past.call === call) as PastAttempt;
      ({ node, sentAtMs } = won);
      this.tried = this.allAttempts().filter((past) => past !== won);
    }
    this.phase = 'answered';
    node.times[this.callClass].measured(nowMs - sentAtMs, nowMs);
  }

  protected refused(call: Call, refusal: Refusal): void {
    if (!this.isLatest(call)) return this.#refusedLate(call, refusal);
    const { code, outcome, message, receipt } = refusal;
    const node = this.#node as NodeState;
    const nowMs = this.connection.nowMs();
    this.phase = 'pausing';
    if (code === 'TIMED_OUT' && refusal.isUnsent) {
      this.setback = { ...this.setback, code, message };
      return this.giveUp();
    }
    this.setback = refusal;
    const sentAtMs = this.#sentAtMs;
    this.tried = [...this.tried, { node, call, sentAtMs, outcome, code, message, receipt }];
    if (code === 'QUARANTINED') node.quarantined = true;
    // A timeout may be due to a busy key, a long page or a short deadline. Only a probe can tell.
    else if (FAILURES_OF_THE_NODE.has(code) && code !== 'TIMED_OUT') node.failed(nowMs);
    this.#goOn(node, nowMs);
    if (code === 'NO_QUORUM' && !this.hasEnded) this.lacksQuorum(node, nowMs);
  }

  /** The refusal of an attempt that was hedged can show that this attempt did not take effect. */
  #refusedLate(call: Call, { code, outcome, message, receipt }: Refusal): void {
    const attempt = this.tried.find((past) => past.call === call);
    if (attempt === undefined) return;
    Object.assign(attempt, { code, outcome, message, receipt });
    if (this.phase === 'draining') this.#goOn(attempt.node, this.connection.nowMs());
  }

  /** `node` has found too few replicas. It may be the one that is cut off. */
  protected lacksQuorum(node: NodeState, _nowMs: number): void {
    this.connection.lagging.suspect(node, this.key);
  }

  /** Whether another attempt may succeed after a refusal with this code. */
  protected mayPass(code: ErrorCode): boolean {
    return ERROR_CODES[code].retryable || FAILURES_OF_THE_NODE.has(code);
  }

  /** Decides what follows a refusal by `node`. */
  #goOn(node: NodeState, nowMs: number): void {
    const { code } = this.setback;
    if (!this.mayPass(code)) return this.drain();
    if (code === 'CLOCK_DRIFT') {
      // The pause must last until the clocks of the nodes are measured again.
      this.connection.resyncClock();
      return this.pause(nowMs, 2 * SWEEP_MS);
    }
    const isFirstFailure = FAILURES_OF_THE_NODE.has(code) && this.tried.length === 1;
    if (isFirstFailure && this.connection.map.hasOther(node, nowMs)) this.retry(nowMs);
    else this.pause(nowMs);
  }

  /** Makes another attempt if the retry budget allows it, else pauses. */
  protected retry(nowMs: number): void {
    if (this.deadlineMs - nowMs < MIN_ATTEMPT_MS) return this.timeOut();
    const node = this.route(nowMs);
    if (node === undefined) this.#awaitNode(nowMs);
    else if (this.tried.length > 0 && !this.connection.budget.withdraw(nowMs)) this.pause(nowMs);
    else this.#ask(node, nowMs);
  }

  #awaitNode(nowMs: number): void {
    const { connection } = this;
    if (!this.tried.some(isOpen)) {
      const message = `no node is connected: ${connection.unreachable()}`;
      this.setback = { code: connection.unreachableCode(), message, receipt: this.setback.receipt };
    }
    this.pause(nowMs);
  }

  protected pause(nowMs: number, leastMs = 0): void {
    if (this.hasEnded) return;
    this.phase = 'pausing';
    const remainingMs = this.deadlineMs - nowMs;
    if (remainingMs < MIN_ATTEMPT_MS) return this.timeOut();
    const delayMs = Math.max(this.connection.backoffMs(this.pauses++), leastMs);
    // At most half of the remaining time, so that the last attempt has time too.
    this.sleepUntil(nowMs + Math.min(delayMs, remainingMs / 2));
  }

  /** Too little time is left for another attempt. */
  protected timeOut(): void {
    this.drain();
  }

  /**
   * Gives up, unless an earlier attempt is open. A hedge is never `fresh`, and may reach an earlier
   * release. So it may be refused while the first attempt succeeds.
   */
  protected drain(): void {
    if (!this.tried.some(isOpen)) return this.giveUp();
    this.phase = 'draining';
    this.sleepUntil(Infinity);
  }

  /** Includes the latest attempt. Those without an answer say how long they have waited. */
  protected allAttempts(): readonly PastAttempt[] {
    const attempts = [...this.tried];
    if (this.phase === 'asking') {
      const [node, call, sentAtMs] = [this.#node as NodeState, this.#call as Call, this.#sentAtMs];
      attempts.push({ node, call, sentAtMs, outcome: 'unknown', code: undefined, message: '' });
    }
    for (const open of attempts.filter(isOpen))
      open.message = `no answer in ${Math.round(this.connection.nowMs() - open.sentAtMs)} ms`;
    return attempts;
  }

  /** Cancels the attempts that are still open, and enters `phase`. */
  protected endAttempts(phase: 'answered' | 'ended'): void {
    const wasAsking = this.phase === 'asking';
    this.phase = phase;
    for (const past of this.tried) if (isOpen(past)) this.cancel(past.node, past.call as Call);
    if (wasAsking) this.cancel(this.#node as NodeState, this.#call as Call);
    if (phase === 'answered') this.tried = NO_ATTEMPTS;
  }
}
