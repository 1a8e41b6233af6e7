import { NO_BYTES } from '../../core/bytes.js';
import { ERROR_CODES, KvError, type ErrorCode, type KvErrorDetails } from '../../core/errors.js';
import { DEFAULT_MAX_DRIFT_MS } from '../../core/limits.js';
import { expiryAfter } from '../../core/records/expiry.js';
import {
  decodeRecord,
  encodeRecord,
  isIntact,
  type RecordFields,
} from '../../core/records/record.js';
import { hash32 } from '../../core/records/hash.js';
import { formatRequestId } from '../../core/paxos/request-id.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { readVersion, ZERO_VERSION, type Version } from '../../core/records/version.js';
import {
  operationName,
  type CallKind,
  type CallOptions,
  type NodeAnswer,
  type NodeCall,
} from '../../io/messages/link.js';
import {
  CORRUPT,
  adviceOn,
  failureMessage,
  FAILURES_OF_THE_NODE,
  isOpen,
  notSent,
  outcomeOf,
  type PastAttempt,
} from './attempts.js';
import type { NodeState } from '../routing/node-state.js';
import { classOf, type CallClass } from '../routing/call-class.js';
import type { Plan } from './request-options.js';
import type { Connection } from '../connection.js';
import { abortWith, releaseFrom } from './signals.js';
import { overloaded } from '../../core/load/wait-queue.js';
import type { Permit, Ticket } from '../../core/load/window.js';
import type { Queued } from './request-window.js';
import type { OperationTrace } from './tracing.js';
import { SWEEP_MS } from '../tuning.js';

const NO_ATTEMPTS: readonly PastAttempt[] = [];

/** With less time left than this, no further attempt is made. */
const MIN_ATTEMPT_MS = SWEEP_MS / 2;
const OVERLOAD_ADVICE =
  'Start fewer requests at once, or retry after a pause. `kvctl top` shows busy nodes, and `kvctl slow` hot keys.';
const OWN_DELAY_ADVICE =
  'The time was spent in this process. Start fewer requests at once, do not block the event loop, or raise timeoutMs.';
const BEHIND_WRITE_ADVICE =
  'Calls of one key keep their order. See why that write is slow or fails, or raise timeoutMs.';

/** Receives the result of an operation. `index` is its place in a batch, and 0 for a single request. */
export interface Outlet<R> {
  done(index: number, result: R): void;
  /** `isLate`: the call that began the operation has returned, so the error's stack lacks it. */
  failed(index: number, error: KvError, isLate?: boolean): void;
}

/**
 * One get, put, commit or outcome request, until its promise settles. It is also the call object of
 * its first attempt, so a request that succeeds at once costs one object.
 *
 * An attempt at a silent node stays open while another node is asked (`hedging.ts`). It counts as
 * `unknown` until it is answered. The first success ends the operation, and cancels the others.
 */
export abstract class ClientOperation<R = unknown> implements NodeCall, Queued {
  readonly keyHash: number;
  readonly callClass: CallClass;
  readonly sharesCoordinator: boolean;
  options: CallOptions;
  /** The record of a put. It may be replaced only if every attempt so far was answered `none`. */
  record: Uint8Array = NO_BYTES;
  /** The version of a put. For an outcome request, the version of the put that it asks about. */
  version: Version = ZERO_VERSION;
  timeoutMs: number;

  wakeAtMs: number;
  previous: Queued | undefined = undefined;
  next: Queued | undefined = undefined;
  state: Ticket['state'] = 'outside';
  keyPermit: Permit | undefined = undefined;
  hasWaited = false;
  settled = false;
  /** An error has shown this version to a caller, so the write must never get a new stamp. */
  isPinned = false;
  /** It was found to lack its replicas, and has given up its place in the window. */
  isStuck = false;

  readonly deadlineMs: number;
  readonly arrivedMs: number;
  readonly #limitMs: number;
  /** The caller gave the version. So the write was sent before, and may have taken effect. */
  readonly #ownStamp: boolean;
  /** Set if the put expires this long after its version. */
  readonly #ttlMs: number | undefined;
  readonly #signal: AbortSignal | undefined;
  readonly #onStuck: Plan['onStuck'];
  readonly #trace: OperationTrace | undefined;
  #attempts: readonly PastAttempt[] = NO_ATTEMPTS;
  /** The latest attempt, while it is unanswered. */
  #call: NodeCall | undefined = undefined;
  #node: NodeState | undefined = undefined;
  #sentAtMs = 0;
  #waits = 0;
  /** No further attempt can succeed, and only an open one is waited for. */
  #isLastChance = false;
  /** How long it waited for a place in the window. */
  #queuedMs = 0;
  /** The last failure, reported if the time runs out between attempts. */
  #lastCode: ErrorCode = 'TIMED_OUT';
  #lastMessage = '';
  #lastReceipt: Receipt | undefined = undefined;

  constructor(
    protected readonly connection: Connection,
    readonly kind: CallKind,
    readonly key: Uint8Array,
    plan: Plan,
    protected readonly outlet: Outlet<R>,
    private readonly index = 0,
  ) {
    this.keyHash = hash32(key);
    this.callClass = classOf(kind, plan.level);
    this.sharesCoordinator = plan.level === 'LINEARIZABLE' && !plan.isOfLock;
    this.options = plan;
    this.timeoutMs = plan.timeoutMs;
    this.#limitMs = plan.wholeTimeoutMs ?? plan.timeoutMs;
    this.arrivedMs = connection.nowMs();
    this.deadlineMs = this.arrivedMs + plan.timeoutMs;
    this.#ownStamp = plan.version !== undefined;
    this.#ttlMs = plan.ttlMs;
    this.#signal = plan.signal;
    this.#onStuck = plan.onStuck;
    this.#trace = connection.tracing?.begin(operationName(kind), plan.level);
    this.wakeAtMs = this.deadlineMs;
    if (plan.signal !== undefined) abortWith(plan.signal, this);
  }

  /** Does not change when a request gets a new version. */
  get bytes(): number {
    return this.key.length + this.record.length;
  }

  get isLinearWrite(): boolean {
    return this.kind === 'put' && this.options.level === 'LINEARIZABLE';
  }

  /** Identifies a LINEARIZABLE write for `outcome`. */
  get requestId(): string {
    const { key, version, kind } = this;
    return formatRequestId({ key, version, isCommit: operationName(kind) === 'commit' });
  }

  /**
   * Size of a write that may be batched with others, in bytes; else 0. A LINEARIZABLE write
   * stays with the node that led its key's last round, which leads the next one fastest. A write at
   * ONE stays with the first replica of its key, where reads at ONE look for it.
   */
  get batchedBytes(): number {
    const { kind } = this;
    const { level } = this.options;
    const isBatched =
      kind === 'put' && level !== 'LINEARIZABLE' && level !== 'ONE' && level !== 'LOCAL_ONE';
    return isBatched ? this.key.length + this.record.length : 0;
  }

  /** Whether a refused version ends the operation instead of being replaced. */
  protected get keepsStamp(): boolean {
    return this.#ownStamp || this.isPinned;
  }

  /** Earlier attempts. Routing prefers other nodes. */
  get tried(): readonly PastAttempt[] {
    return this.#attempts;
  }

  /**
   * Called on success. `fields` is the record that a get found, undefined if the key is absent.
   * Must not throw.
   */
  protected abstract succeed(answer: NodeAnswer, fields: RecordFields | undefined): void;

  joinOrder(): boolean {
    return true;
  }

  /** Ends the operation with a successful answer. */
  protected finish(answer: NodeAnswer, fields: RecordFields | undefined): void {
    this.settle();
    this.succeed(answer, fields);
  }

  /** Keeps the operation open after a successful answer, without attempts and outside the window. */
  protected linger(nowMs: number): void {
    this.#cancelAttempts();
    this.#attempts = NO_ATTEMPTS;
    this.connection.window.release(this, nowMs);
  }

  /** Ends an operation whose time has passed behind an earlier write of its key. */
  protected timeOutBehindWrite(): void {
    const message = `an earlier write of the key by this connection had not ended within ${Math.ceil(this.#limitMs)} ms`;
    this.#interrupt('TIMED_OUT', message, { advice: BEHIND_WRITE_ADVICE });
  }

  protected done(result: R): void {
    this.outlet.done(this.index, result);
  }

  protected fail(error: KvError): void {
    this.outlet.failed(this.index, error, true);
  }

  /** Cancels the operation: its signal has fired, or the connection is being closed. */
  abort(cause: unknown, message = 'The caller cancelled the operation.'): void {
    this.#interrupt('CANCELLED', message, { cause });
  }

  start(nowMs: number): void {
    this.connection.window.started(this);
    // A plain write, or a node of an earlier release, may have raised the floor of the key meanwhile.
    if (this.hasWaited && this.isLinearWrite && !this.keepsStamp) this.restamp();
    const remainingMs = this.deadlineMs - nowMs;
    this.#queuedMs = (this.timeoutMs - remainingMs) | 0;
    if (remainingMs <= 0) return this.#timeOut();
    const node = this.#route(nowMs);
    if (node !== undefined) this.#send(node, nowMs, remainingMs);
  }

  refuse(): void {
    const waitedMs = Math.round(this.connection.nowMs() - this.arrivedMs);
    const message = `not sent after a wait of ${waitedMs} ms: this connection is given more than the cluster or one key can take`;
    const error = overloaded(message, OVERLOAD_ADVICE);
    this.settle(error.code);
    this.fail(notSent(error, this.#ownStamp && this.kind !== 'get' ? this.version : undefined));
  }

  /** The first node has greeted. Nothing was sent so far, and stamps came from an unchecked clock. */
  greeted(nowMs: number): void {
    if (this.fresh && !this.keepsStamp) this.#stampWith(this.connection.stamp());
    if (this.state === 'running') this.connection.window.wakeAt(this, nowMs);
  }

  /** What may have taken effect in the old cluster must not be repeated in the new one. */
  clusterReplaced(): void {
    if (this.kind === 'get' || outcomeOf(this.#attemptsNow(), false) === 'none') return;
    this.#interrupt('WRONG_CLUSTER', 'The cluster was replaced while the request was under way.', {
      advice: 'It was not sent to the new cluster. Read what that holds before you write again.',
    });
  }

  #interrupt(code: ErrorCode, message: string, details: KvErrorDetails): void {
    if (this.settled) return;
    const attempts = this.#attemptsNow();
    this.settle(code);
    this.fail(new KvError(code, message, { ...this.#outcomeDetails(attempts), ...details }));
  }

  /** The node for the next attempt. If there is none, returns undefined and waits. */
  #route(nowMs: number): NodeState | undefined {
    const node = this.connection.map.route(this, nowMs);
    if (node !== undefined) return node;
    if (!this.#attempts.some(isOpen)) {
      this.#lastCode = this.connection.unreachableCode();
      this.#lastMessage = `no node is connected: ${this.connection.unreachable()}`;
    }
    this.#wait(nowMs);
    return undefined;
  }

  #send(node: NodeState, nowMs: number, remainingMs: number): void {
    const call = this.#attempts.length === 0 ? this : new Retry(this);
    call.timeoutMs = Math.ceil(remainingMs);
    this.#call = call;
    this.#node = node;
    this.#sentAtMs = nowMs;
    this.#awaitAnswer(node, nowMs);
    const { batchedBytes } = this;
    if (batchedBytes > 0) this.connection.map.batching.add(node, batchedBytes);
    if (this.isLinearWrite)
      this.options = { ...this.options, openMs: this.connection.window.openWrites.openMs(this) };
    if (this.#trace !== undefined) this.options = this.#trace.attempt(node.link, this.options);
    node.link.send(call);
  }

  #awaitAnswer(node: NodeState, nowMs: number): void {
    const { hedging, window } = this.connection;
    const lookAtMs = hedging.nextLookMs(this.callClass, node, this.#sentAtMs, nowMs);
    window.wakeAt(this, Math.min(lookAtMs, this.deadlineMs));
  }

  /** The answer to the first attempt. */
  onAnswer(answer: NodeAnswer): void {
    this.answered(this, answer);
  }

  /** Takes the answer to any attempt. */
  answered(call: NodeCall, answer: NodeAnswer): void {
    if (this.settled) return;
    if (answer.code !== undefined) return this.#refused(call, answer);
    if (answer.record === undefined) return this.#succeeded(call, answer, undefined);
    const fields = isIntact(this.keyHash, answer.record) ? decodeRecord(answer.record) : undefined;
    if (fields === undefined) this.#refused(call, CORRUPT);
    else this.#succeeded(call, answer, fields);
  }

  /** Called when {@link ClientOperation.wakeAtMs} has passed. */
  wake(nowMs: number): void {
    if (nowMs >= this.deadlineMs) this.#timeOut();
    else if (this.#call !== undefined) this.#hedge(this.#node as NodeState, nowMs);
    else this.#retry(nowMs);
  }

  /** Asks another node as well, if `node` is silent. */
  #hedge(node: NodeState, nowMs: number): void {
    const { hedging } = this.connection;
    const remainingMs = this.deadlineMs - nowMs;
    if (hedging.isOvertaken(this.callClass, node, this.#sentAtMs, nowMs))
      this.#release(nowMs, false);
    const other =
      remainingMs < MIN_ATTEMPT_MS ? undefined : hedging.second(this, node, this.#sentAtMs, nowMs);
    if (other === undefined) return this.#awaitAnswer(node, nowMs);
    this.#attempts = this.#attemptsNow();
    this.#lastCode = 'TIMED_OUT';
    this.#lastReceipt = undefined;
    this.#send(other, nowMs, remainingMs);
  }

  #succeeded(call: NodeCall, answer: NodeAnswer, fields: RecordFields | undefined): void {
    const nowMs = this.connection.nowMs();
    let node = this.#node as NodeState;
    let sentAtMs = this.#sentAtMs;
    if (call !== this.#call) {
      const won = this.#attempts.find((past) => past.call === call) as PastAttempt;
      ({ node, sentAtMs } = won);
      this.#attempts = this.#attemptsNow().filter((past) => past !== won);
      this.#trace?.answered('CANCELLED');
    }
    this.#call = undefined;
    node.times[this.callClass].measured(nowMs - sentAtMs, nowMs);
    this.finish(answer, fields);
  }

  #refused(call: NodeCall, answer: NodeAnswer): void {
    const code = answer.code ?? 'INTERNAL';
    if (call !== this.#call) return this.#refusedLate(call, code, answer);
    const { outcome, message } = answer;
    this.#trace?.answered(code);
    const node = this.#node as NodeState;
    const nowMs = this.connection.nowMs();
    this.#call = undefined;
    this.#lastCode = code;
    this.#lastMessage = message;
    if (code === 'TIMED_OUT' && answer.isUnsent) return this.#giveUp();
    const ofTheNode = FAILURES_OF_THE_NODE.has(code);
    this.#attempts = [
      ...this.#attempts,
      { node, call, sentAtMs: this.#sentAtMs, outcome, code, message },
    ];
    this.#lastReceipt = answer.receipt;
    if (code === 'QUARANTINED') node.quarantined = true;
    // A timeout may be that of a busy key. Only a probe can tell.
    else if (ofTheNode && code !== 'TIMED_OUT') node.failed(nowMs);
    // The versions of later writes must be above this one.
    if (answer.version !== undefined) this.connection.observe(readVersion(answer.version, 0));
    this.#goOn(node, nowMs);
    if (code !== 'NO_QUORUM' || this.settled) return;
    this.#release(nowMs, true);
    // The node may be the one that is cut off.
    this.connection.lagging.suspect(node, this.key);
  }

  /** It may wait until its deadline, and must not hold up requests whose keys have a majority. */
  #release(nowMs: number, hasNoQuorum: boolean): void {
    this.isStuck = true;
    this.connection.window.release(this, nowMs);
    this.#onStuck?.(hasNoQuorum);
  }

  /** Decides what follows the last refusal, which came from `node`. */
  #goOn(node: NodeState, nowMs: number): void {
    const code = this.#lastCode;
    const ofTheNode = FAILURES_OF_THE_NODE.has(code);
    this.#isLastChance = false;
    const mayPass = ERROR_CODES[code].retryable || ofTheNode || this.#isStampTooLow(code);
    if (!mayPass || this.#isStampRefusedAgain(code)) {
      // A hedge is never `fresh`, and may reach an earlier release. So it may be refused while the
      // first attempt succeeds.
      this.#isLastChance = this.#attempts.some(isOpen);
      if (this.#isLastChance) this.connection.window.wakeAt(this, this.deadlineMs);
      else this.#giveUp();
    } else if (code === 'CLOCK_DRIFT') {
      this.connection.resyncClock();
      // Meanwhile the clocks of the nodes are measured again.
      this.#wait(nowMs, 2 * SWEEP_MS);
    } else if (
      ofTheNode &&
      this.#attempts.length === 1 &&
      this.connection.map.hasOther(node, nowMs)
    ) {
      this.#retry(nowMs);
    } else {
      this.#wait(nowMs);
    }
  }

  /**
   * Whether the key refused a LINEARIZABLE write because its version is too low: the key has
   * forgotten the requests of that time, or holds a plain write by a clock ahead of ours.
   */
  #isStampTooLow(code: ErrorCode): boolean {
    return (
      code === 'REFUSED' && this.options.level === 'LINEARIZABLE' && this.fresh && !this.keepsStamp
    );
  }

  /**
   * Whether a second node refuses a version that cannot be replaced. One refusal may be due to that
   * node's own clock. After two, further attempts are useless.
   */
  #isStampRefusedAgain(code: ErrorCode): boolean {
    if (code !== 'CLOCK_DRIFT' || !this.keepsStamp) return false;
    return this.#attempts.filter((attempt) => attempt.code === code).length > 1;
  }

  /** Takes the refusal of an attempt that was hedged. It can show that it did not take effect. */
  #refusedLate(call: NodeCall, code: ErrorCode, answer: NodeAnswer): void {
    const attempt = this.#attempts.find((past) => past.call === call);
    if (attempt === undefined) return;
    attempt.outcome = answer.outcome;
    attempt.code = code;
    attempt.message = answer.message;
    if (answer.version !== undefined) this.connection.observe(readVersion(answer.version, 0));
    if (this.#isLastChance) this.#goOn(attempt.node, this.connection.nowMs());
  }

  /** Makes another attempt if the retry budget allows it, else waits again. */
  #retry(nowMs: number): void {
    const remainingMs = this.deadlineMs - nowMs;
    if (remainingMs < MIN_ATTEMPT_MS) return this.#timeOut();
    const node = this.#route(nowMs);
    if (node === undefined) return;
    if (this.#attempts.length > 0 && !this.connection.budget.withdraw(nowMs))
      return this.#wait(nowMs);
    const stampRefused = this.#lastCode === 'CLOCK_DRIFT' || this.#isStampTooLow(this.#lastCode);
    const hasWaited = this.#lastCode === 'OVERLOADED' && this.isLinearWrite;
    if (stampRefused && this.#wasOnlySlow(nowMs)) this.options = { ...this.options, maxLagMs: 0 };
    else if ((stampRefused || hasWaited) && this.fresh && !this.keepsStamp) this.restamp();
    this.#send(node, nowMs, remainingMs);
  }

  /**
   * Whether the stamp is older than `maxLagMs` although the clock was right. It must stay then: with
   * a new one, this write would replace later writes of the same caller.
   */
  #wasOnlySlow(nowMs: number): boolean {
    const { maxLagMs } = this.options;
    const ageMs = nowMs - this.arrivedMs;
    const clockErrorMs = this.connection.wallMs() - ageMs - this.version.wallMs;
    return (
      maxLagMs > 0 && ageMs > Math.max(maxLagMs, DEFAULT_MAX_DRIFT_MS) && clockErrorMs < ageMs / 2
    );
  }

  /**
   * Whether the write has not taken effect and cannot any more. Only then may it get another
   * version: with two versions it could apply twice.
   */
  get fresh(): boolean {
    return this.record.length > 0 && outcomeOf(this.#attempts, this.#ownStamp) === 'none';
  }

  /** Whether the last attempt was refused for its stamp, and the next one has not been made. */
  protected get awaitsNewStamp(): boolean {
    return this.#call === undefined && this.#lastCode === 'CLOCK_DRIFT' && this.fresh;
  }

  protected restamp(version = this.connection.stamp()): void {
    this.#stampWith(version);
  }

  #stampWith(version: Version): void {
    this.version = version;
    this.record = encodeRecord(this.key, {
      ...(decodeRecord(this.record) as RecordFields),
      version,
      ...(this.#ttlMs === undefined ? {} : { expiresAtMs: expiryAfter(version, this.#ttlMs) }),
    });
  }

  #wait(nowMs: number, leastMs = 0): void {
    const remainingMs = this.deadlineMs - nowMs;
    if (remainingMs < MIN_ATTEMPT_MS) return this.#timeOut();
    const delayMs = Math.max(this.connection.backoffMs(this.#waits++), leastMs);
    // At most half of the remaining time, so that the last attempt has time too.
    this.connection.window.wakeAt(this, nowMs + Math.min(delayMs, remainingMs / 2));
  }

  /** Ends the operation at its deadline. */
  #timeOut(): void {
    // A refusal that concerns the whole cluster says more than the silence of some node.
    const isUnexplained = FAILURES_OF_THE_NODE.has(this.#lastCode) && this.#attempts.some(isOpen);
    if (this.#call !== undefined || isUnexplained || this.#isStampTooLow(this.#lastCode))
      this.#lastCode = 'TIMED_OUT';
    this.#giveUp();
  }

  #giveUp(): void {
    const attempts = this.#attemptsNow();
    const code = this.#lastCode;
    const queuedMs = code === 'TIMED_OUT' ? this.#queuedMs : 0;
    const message = failureMessage(attempts, code, this.#lastMessage, this.#limitMs, queuedMs);
    // If it spent most of its time waiting for the window, a timeout is no node's fault.
    const isOwnDelay =
      code === 'TIMED_OUT' && (attempts.length === 0 || queuedMs > this.#limitMs / 2);
    this.settle(this.#lastCode);
    this.fail(
      new KvError(this.#lastCode, message, {
        ...this.#outcomeDetails(attempts),
        ...(isOwnDelay ? { advice: OWN_DELAY_ADVICE } : adviceOn(code, this.options.level)),
        ...(attempts.length === 0 || isOwnDelay
          ? {}
          : { node: (attempts.at(-1) as PastAttempt).node.name }),
        ...(this.#lastReceipt === undefined ? {} : { receipt: this.#lastReceipt }),
      }),
    );
  }

  /**
   * The outcome for the error. If the write may have taken effect, also the version with which it
   * can be sent again.
   */
  #outcomeDetails(
    attempts: readonly PastAttempt[],
  ): Pick<KvErrorDetails, 'outcome' | 'version' | 'requestId'> {
    const outcome = this.kind === 'get' ? 'none' : outcomeOf(attempts, this.#ownStamp);
    if (outcome === 'none') return { outcome };
    const { version } = this;
    return this.options.level === 'LINEARIZABLE'
      ? { outcome, version, requestId: this.requestId }
      : { outcome, version };
  }

  /** All attempts. Those without an answer say how long they have waited. */
  #attemptsNow(): readonly PastAttempt[] {
    const call = this.#call;
    const node = this.#node as NodeState;
    const attempts = [...this.#attempts];
    if (call !== undefined) {
      const sentAtMs = this.#sentAtMs;
      attempts.push({ node, call, sentAtMs, outcome: 'unknown', code: undefined, message: '' });
    }
    for (const open of attempts.filter(isOpen))
      open.message = `no answer in ${Math.round(this.connection.nowMs() - open.sentAtMs)} ms`;
    return attempts;
  }

  protected settle(error?: ErrorCode): void {
    this.#trace?.end(error);
    this.settled = true;
    this.#cancelAttempts();
    if (this.#signal !== undefined) releaseFrom(this.#signal, this);
    this.connection.window.remove(this);
  }

  #cancelAttempts(): void {
    for (const past of this.#attempts)
      if (isOpen(past)) past.node.link.cancel(past.call as NodeCall);
    if (this.#call !== undefined) this.#node?.link.cancel(this.#call);
    this.#call = undefined;
  }
}

/**
 * An attempt after the first one. Each attempt is an object of its own, so that a late answer is
 * not taken for the answer to another attempt.
 */
class Retry implements NodeCall {
  timeoutMs = 0;

  constructor(private readonly operation: ClientOperation) {}

  get kind(): CallKind {
    return this.operation.kind;
  }
  get key(): Uint8Array {
    return this.operation.key;
  }
  get record(): Uint8Array {
    return this.operation.record;
  }
  get options(): CallOptions {
    return this.operation.options;
  }
  get fresh(): boolean {
    return this.operation.fresh;
  }

  onAnswer(answer: NodeAnswer): void {
    this.operation.answered(this, answer);
  }
}
