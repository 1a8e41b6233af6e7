import { NO_BYTES } from '../../core/bytes.js';
import { KvError, type ErrorCode, type KvErrorDetails } from '../../core/errors.js';
import { DEFAULT_MAX_DRIFT_MS } from '../../core/limits.js';
import { expiryAfter } from '../../core/records/expiry.js';
import {
  decodeRecord,
  encodeRecord,
  isIntact,
  type RecordFields,
} from '../../core/records/record.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { formatRequestId } from '../../core/paxos/request-id.js';
import { readVersion, ZERO_VERSION, type Version } from '../../core/records/version.js';
import {
  operationName,
  type CallKind,
  type CallOptions,
  type NodeResponse,
  type NodeCall,
} from '../../io/messages/link.js';
import { isInFlight, type PastAttempt } from '../connection/nodes/past-attempt.js';
import { AttemptLoop, MIN_ATTEMPT_MS } from './attempt-loop.js';
import {
  CORRUPT_RESPONSE,
  overrideAdvice,
  formatFailureMessage,
  NODE_FAILURE_CODES,
  toUnsentError,
  combineOutcomes,
  findPersistentError,
} from './failure-summary.js';
import type { NodeState } from '../connection/nodes/node-state.js';
import { callClassOf, type CallClass } from '../connection/nodes/call-class.js';
import { nextVersion, type VersionEvent, type VersionState } from './next-version.js';
import type { RequestPlan } from './request-plan.js';
import type { Connection } from '../connection/connection.js';
import { linkToSignal, unlinkFromSignal } from '../../core/signals.js';
import { createOverloadedError } from '../../core/load/wait-queue.js';
import type { Permit, WindowTicket } from '../../core/load/window.js';
import type { WindowedRequest } from './request-window.js';
import type { OperationTrace } from '../connection/tracing.js';

export const OVERLOAD_REASON =
  'this connection is being given more requests than the cluster or one key can handle';
export const OVERLOAD_ADVICE =
  'Start fewer requests at once, or retry after a pause. `kvctl top` shows busy nodes, and `kvctl slow` shows hot keys.';
const OWN_DELAY_ADVICE =
  'The time was spent in this process. Start fewer requests at once, do not block the event loop, or raise timeoutMs.';
const BEHIND_WRITE_ADVICE =
  'Calls for the same key run in order. Find out why the earlier write is slow or failing, or raise timeoutMs.';

/**
 * Receives the result of an operation. `index` is its position in a batch, or 0 for a single
 * request.
 */
export interface ResultSink<R> {
  onSuccess(index: number, result: R): void;
  /**
   * `isAsync` means that the method that started the operation has already returned, so the error's
   * stack trace does not show the caller.
   */
  onFailure(index: number, error: KvError, isAsync?: boolean): void;
}

/**
 * The base class of the SDK's gets, puts, commits and outcome queries (which ask whether an earlier
 * write took effect).
 *
 * Apart from an error response or cancellation, an operation fails in these cases:
 *
 *   phase   event                                                    error
 *   queued  the window or the key's queue sheds it                   OVERLOADED
 *   any     its deadline passes                                      TIMED_OUT, or the last error
 *   any     the cluster is replaced, and a write may have applied    WRONG_CLUSTER
 *
 * The operation doubles as the `NodeCall` of its first attempt, so a request that succeeds on the
 * first try allocates only one object.
 */
export abstract class ClientOperation<R = unknown>
  extends AttemptLoop<NodeCall>
  implements NodeCall, WindowedRequest, VersionState
{
  /**
   * The hash of the whole key. It ignores key groups, because a request may begin before the SDK
   * knows whether the cluster has them.
   */
  readonly keyHash: KeyHash;
  readonly callClass: CallClass;
  /**
   * Whether the request goes to the one coordinator that the SDK prefers for its key's replicas.
   */
  readonly sharesCoordinator: boolean;
  /** The options sent to the node. They start as `plan`, the caller's validated options. */
  options: CallOptions;
  /** The encoded record of a write. Only {@link updateVersion} may replace it before the end. */
  record: Uint8Array = NO_BYTES;
  /** The version of a write. For an outcome query, the version of the write in question. */
  version: Version;
  /** The timeout of the first attempt. Until that is sent, it is the whole request's timeout. */
  timeoutMs: number;
  /** The write must never get a new version, for example because an error has revealed this one. */
  isVersionPinned = false;
  /** The request seems unable to reach enough replicas, and has released its permit. */
  isWaitingForReplicas = false;

  // These fields belong to the request window (`request-window.ts`).
  readonly arrivedMs: number;
  wakeAtMs: number;
  previous: WindowedRequest | undefined = undefined;
  next: WindowedRequest | undefined = undefined;
  state: WindowTicket['state'] = 'outside';
  keyPermit: Permit | undefined = undefined;
  hasWaited = false;

  /** How long the request waited for a permit. */
  #queuedMs = 0;
  readonly #trace: OperationTrace | undefined;

  constructor(
    connection: Connection,
    readonly kind: CallKind,
    readonly key: Uint8Array,
    protected readonly plan: RequestPlan,
    protected readonly sink: ResultSink<R>,
    private readonly index = 0,
  ) {
    const nowMs = connection.nowMs();
    super(connection, nowMs + plan.timeoutMs, plan.keepsLease);
    this.keyHash = hashKey(key, /* keyGroups */ false);
    this.callClass = callClassOf(kind, plan.level);
    this.sharesCoordinator = plan.level === 'LINEARIZABLE' && !plan.isLockRequest;
    this.options = plan;
    // A field initializer would be slower. V8 would tie the field to the object layout of versions,
    // and that layout changes with the first stamp. In a program that only writes, V8 would then
    // repeatedly fail to optimize this constructor.
    this.version = ZERO_VERSION;
    this.timeoutMs = plan.timeoutMs;
    this.arrivedMs = nowMs;
    this.wakeAtMs = this.deadlineMs;
    this.#trace = connection.tracing?.begin(operationName(kind), plan.level);
    if (plan.signal !== undefined) linkToSignal(plan.signal, this);
  }

  get partition(): number {
    const { map } = this.connection;
    // A lock's waiters always queue on the first replica of its key group, even if other requests
    // are not routed by group.
    const byGroup = this.plan.isLockRequest ? map.keyGroups : map.routesByGroup;
    return partitionOf(byGroup ? hashKey(this.key, byGroup) : this.keyHash);
  }

  /** The size that counts against the window. A new version does not change the size. */
  get bytes(): number {
    return this.key.length + this.record.length;
  }

  get isLinearizable(): boolean {
    return this.options.level === 'LINEARIZABLE';
  }

  get isLinearWrite(): boolean {
    return this.kind === 'put' && this.isLinearizable;
  }

  /**
   * Whether the write counts against its key's limit on LINEARIZABLE writes. The renewal of a lease
   * is exempt, because other callers' attempts to take the lock could use up that limit. If the
   * key's deduplication table then forgets a renewal, the holder simply sends another.
   */
  get needsKeyWindow(): boolean {
    return this.isLinearWrite && !this.plan.keepsLease;
  }

  /** Orders the requests that wait for a permit. */
  get startedMs(): number {
    return this.plan.goesFirst ? -Infinity : this.arrivedMs;
  }

  /** Identifies a LINEARIZABLE write for `kv.outcome`. */
  get requestId(): string {
    const { key, version, kind } = this;
    return formatRequestId({ key, version, isCommit: operationName(kind) === 'commit' });
  }

  /**
   * The size of this write, if routing may send it to any node in order to batch it with others. It
   * is 0 for all other requests, including these writes:
   *
   * - A LINEARIZABLE write must go to the node that led its key's last Paxos round, because that
   *   node can lead the next round fastest.
   * - A write at ONE must go to its key's first replica, where reads at ONE look.
   */
  get batchedBytes(): number {
    const { kind } = this;
    const { level } = this.options;
    const isBatched =
      kind === 'put' && level !== 'LINEARIZABLE' && level !== 'ONE' && level !== 'LOCAL_ONE';
    return isBatched ? this.key.length + this.record.length : 0;
  }

  /** The timeout of the application's whole call, which may consist of several requests. */
  get callTimeoutMs(): number {
    return this.plan.callTimeoutMs ?? this.plan.timeoutMs;
  }

  /**
   * Delivers the result after a successful response. `fields` is the record that a get found, or
   * undefined if the key is absent. Must not throw.
   */
  protected abstract succeed(response: NodeResponse, fields: RecordFields | undefined): void;

  /**
   * Queues the request behind earlier calls on its key, and returns true if it need not wait for
   * any. The default never waits. Subclasses that keep their key's order override it.
   */
  joinKeyOrder(): boolean {
    return true;
  }

  /** Queues the request. It ends with a response, at its deadline, or when it is canceled. */
  submit(): void {
    // Every new request earns the connection a share of a retry.
    this.limits.retries.deposit();
    this.shared.window.add(this, this.connection.nowMs());
  }

  /** Ends the operation with a successful response. */
  protected finish(response: NodeResponse, fields: RecordFields | undefined): void {
    this.cleanUp();
    this.succeed(response, fields);
  }

  /** Fails an operation that timed out while waiting for an earlier write of its key. */
  protected timeOutBehindWrite(): void {
    const message = `an earlier write to the key on this connection had not completed within ${Math.ceil(this.callTimeoutMs)} ms`;
    this.#interrupt('TIMED_OUT', message, { advice: BEHIND_WRITE_ADVICE });
  }

  protected done(result: R): void {
    this.sink.onSuccess(this.index, result);
  }

  protected fail(error: KvError): void {
    this.sink.onFailure(this.index, error, /* isAsync */ true);
  }

  /** Cancels the operation, because its signal was aborted or the connection is closing. */
  abort(cause: unknown, message = 'The caller canceled the operation.'): void {
    this.#interrupt('CANCELLED', message, { cause });
  }

  /** Called by the window when the request gets a permit. */
  start(nowMs: number): void {
    this.shared.window.markInFlight(this);
    if (this.hasWaited) this.updateVersion('waited-for-permit');
    const remainingMs = this.deadlineMs - nowMs;
    this.#queuedMs = (this.timeoutMs - remainingMs) | 0;
    if (remainingMs > 0 && !this.#exceedsLatestTime(this.version)) this.begin(nowMs);
    else this.timeOut();
  }

  /** Fails a request that was still queued with OVERLOADED. Called when a queue sheds load. */
  refuse(): void {
    const waitedMs = Math.round(this.connection.nowMs() - this.arrivedMs);
    const message = `not sent after a wait of ${waitedMs} ms: ${OVERLOAD_REASON}`;
    const error = createOverloadedError(message, OVERLOAD_ADVICE);
    this.cleanUp(error.code);
    // The earlier send of a resent write may have taken effect, so the error reports its version.
    const resentVersion = this.#isResend && this.kind !== 'get' ? this.version : undefined;
    this.fail(toUnsentError(error, resentVersion));
  }

  /** Called at the connection's first handshake. Nothing has been sent yet. */
  onConnected(nowMs: number): void {
    this.updateVersion('connected');
    // The request is backing off for lack of a node. Make it retry now.
    if (this.state === 'running') this.shared.window.wakeAt(this, nowMs);
  }

  /**
   * Fails a write that may have taken effect in the old cluster, so that the new one does not
   * repeat it.
   */
  onClusterReplaced(): void {
    // Only this operation's own attempts count, even if it is a resend.
    const wasSentBefore = false;
    if (this.kind === 'get' || combineOutcomes(this.allAttempts(), wasSentBefore) === 'none')
      return;
    this.#interrupt('WRONG_CLUSTER', 'The cluster was replaced while the request was in flight.', {
      advice:
        'It was not sent to the new cluster. Read the data in the new cluster before you write again.',
    });
  }

  #interrupt(code: ErrorCode, message: string, details: KvErrorDetails): void {
    if (this.hasEnded) return;
    const attempts = this.allAttempts();
    this.cleanUp(code);
    this.fail(new KvError(code, message, { ...this.#outcomeDetails(attempts), ...details }));
  }

  protected override newCall(timeoutMs: number): NodeCall {
    if (this.tried.length > 0) return new RetryAttempt(this, timeoutMs);
    this.timeoutMs = timeoutMs;
    return this;
  }

  protected override send(node: NodeState, call: NodeCall): void {
    // Only the first attempt is the operation itself, so any other call is a retry or a hedge.
    if (call !== this) this.updateVersion(this.lastError.code);
    const { batchedBytes } = this;
    // Tell routing how many bytes this node has been given, so that it can fill network frames.
    if (batchedBytes > 0) this.connection.router.batching.add(node, batchedBytes);
    // `openMs` is how much older than this write the connection's oldest unfinished write of the
    // key is. The node must remember requests that far back, to deduplicate their retries.
    const openMs = this.needsKeyWindow ? this.shared.window.openWrites.openMs(this) : 0;
    if (openMs !== this.options.openMs) this.options = { ...this.options, openMs };
    if (this.#trace !== undefined) this.options = this.#trace.attempt(node.link, this.options);
    node.link.send(call);
  }

  protected override cancel(node: NodeState, call: NodeCall): void {
    node.link.cancel(call);
  }

  protected override sleepUntil(atMs: number): void {
    this.shared.window.wakeAt(this, Math.min(atMs, this.deadlineMs));
  }

  override wake(nowMs: number): void {
    if (nowMs >= this.deadlineMs) this.timeOut();
    else super.wake(nowMs);
  }

  /** Handles a node's response to the attempt `call`. */
  onResponse(response: NodeResponse, call: NodeCall = this): void {
    if (!this.awaitsResponse) return;
    const { code, record, version } = response;
    // Later writes must be above every version that a node reports, whatever the request was.
    if (version !== undefined) this.connection.observe(readVersion(version, 0));
    if (code !== undefined) {
      if (this.isLatest(call)) this.#trace?.endAttempt(code);
      return this.onAttemptFailed(call, { ...response, code });
    }
    const fields = record && isIntact(this.keyHash, record) ? decodeRecord(record) : undefined;
    if (record !== undefined && fields === undefined)
      return this.onResponse(CORRUPT_RESPONSE, call);
    if (!this.isLatest(call)) this.#trace?.endAttempt('CANCELLED');
    this.onAttemptSucceeded(call);
    this.finish(response, fields);
  }

  protected override chooseHedgeNode(
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): NodeState | undefined {
    if (this.shared.hedging.isWaitingForReplicas(this.callClass, node, sentAtMs, nowMs))
      this.#markWaitingForReplicas(nowMs, /* hasNoQuorum */ false);
    return this.deadlineMs - nowMs < MIN_ATTEMPT_MS
      ? undefined
      : super.chooseHedgeNode(node, sentAtMs, nowMs);
  }

  protected override onNoQuorum(node: NodeState, nowMs: number): void {
    this.#markWaitingForReplicas(nowMs, /* hasNoQuorum */ true);
    super.onNoQuorum(node, nowMs);
  }

  /**
   * Releases the permit of a request that cannot reach its replicas. It may wait until its
   * deadline, and must not delay requests whose keys do have a quorum.
   */
  #markWaitingForReplicas(nowMs: number, hasNoQuorum: boolean): void {
    this.isWaitingForReplicas = true;
    this.shared.window.releasePermit(this, nowMs);
    this.plan.onWaitingForReplicas?.(hasNoQuorum);
  }

  protected override isRetryable(code: ErrorCode): boolean {
    return (
      (super.isRetryable(code) || this.#isStampTooLow(code)) && !this.#isStampRejectedTwice(code)
    );
  }

  /** Whether the caller supplied the version, to resend a write that may have taken effect. */
  get #isResend(): boolean {
    return this.plan.version !== undefined;
  }

  get isVersionExposed(): boolean {
    return this.#isResend || this.isVersionPinned;
  }

  /** Whether `version` is too late for a write that relies on an earlier read. */
  #exceedsLatestTime(version: Version): boolean {
    const { latestWallMs } = this.plan;
    return latestWallMs !== undefined && version.wallMs > latestWallMs;
  }

  /** Whether the write was rejected because its version is too low, and a retry can fix that. */
  #isStampTooLow(code: ErrorCode): boolean {
    return code === 'REFUSED' && nextVersion(code, this) !== 'keep';
  }

  /**
   * Whether a version that cannot be replaced has been rejected twice for clock drift. One
   * rejection may be due to that node's own clock, but after two, further attempts are useless.
   */
  #isStampRejectedTwice(code: ErrorCode): boolean {
    if (code !== 'CLOCK_DRIFT' || !this.isVersionExposed) return false;
    return this.tried.filter((attempt) => attempt.code === code).length > 1;
  }

  /** Whether the version is too old only because of a delay, rather than a wrong clock. */
  get wasOnlyDelayed(): boolean {
    const { maxLagMs } = this.options;
    const ageMs = this.connection.nowMs() - this.arrivedMs;
    // How far the version's timestamp was behind the cluster's time when the request was made.
    const clockErrorMs = this.connection.wallMs() - ageMs - this.version.wallMs;
    // `maxLagMs` is the highest age of the version that nodes accept, or 0 for no limit.
    const hasOutlivedLimit = maxLagMs > 0 && ageMs > Math.max(maxLagMs, DEFAULT_MAX_DRIFT_MS);
    const isDelayMainCause = clockErrorMs < ageMs / 2;
    return hasOutlivedLimit && isDelayMainCause;
  }

  /** Whether this is a fresh write. The latest attempt does not count while it is in flight. */
  get fresh(): boolean {
    return this.record.length > 0 && combineOutcomes(this.tried, this.#isResend) === 'none';
  }

  /** Applies the decision of {@link nextVersion}. Call it only before an attempt is sent. */
  protected updateVersion(event: VersionEvent): void {
    const next = nextVersion(event, this);
    if (next === 'keep') return;
    // 0 turns off the limit on the version's age.
    if (next !== 'renew') this.options = { ...this.options, maxLagMs: 0 };
    if (next === 'keep-at-any-age') return;
    const version = next === 'renew' ? this.connection.stamp() : next;
    // A node would reject a write that expires before its version.
    if (event === 'outdated' && version.wallMs >= (this.plan.expiresAtMs ?? Infinity)) return;
    if (this.#exceedsLatestTime(version)) {
      this.isVersionPinned = true;
      return;
    }
    const { ttlMs } = this.plan;
    this.version = version;
    this.record = encodeRecord(this.key, {
      ...(decodeRecord(this.record) as RecordFields),
      version,
      ...(ttlMs === undefined ? {} : { expiresAtMs: expiryAfter(version, ttlMs) }),
    });
  }

  protected override timeOut(): void {
    const { code } = this.lastError;
    // The last error is usually more informative than TIMED_OUT. It is replaced only in these three
    // cases, in which it does not explain the delay.
    const isAttemptInFlight = this.phase === 'in-flight';
    const isOtherNodeSilent = NODE_FAILURE_CODES.has(code) && this.tried.some(isInFlight);
    const wasAboutToRestamp = this.#isStampTooLow(code);
    if (isAttemptInFlight || isOtherNodeSilent || wasAboutToRestamp)
      this.lastError = { ...this.lastError, code: 'TIMED_OUT' };
    this.giveUp();
  }

  protected override giveUp(): void {
    const attempts = this.allAttempts();
    // After a timeout, prefer an error that recurred in both halves of the request's time.
    const persistentError =
      this.lastError.code === 'TIMED_OUT'
        ? findPersistentError(attempts, this.deadlineMs - this.callTimeoutMs / 2)
        : undefined;
    const { code, message: reason, receipt } = persistentError ?? this.lastError;
    const blamedAttempt = persistentError ?? attempts.at(-1);
    const queuedMs = code === 'TIMED_OUT' ? this.#queuedMs : 0;
    const message = formatFailureMessage(attempts, code, reason, this.callTimeoutMs, queuedMs);
    // If the request spent most of its time waiting for the window, a timeout is no node's fault.
    const isClientSideDelay =
      code === 'TIMED_OUT' && (attempts.length === 0 || queuedMs > this.callTimeoutMs / 2);
    this.cleanUp(code);
    const details = this.#outcomeDetails(attempts);
    this.fail(
      this.createError(code, message, {
        ...details,
        ...(isClientSideDelay
          ? { advice: OWN_DELAY_ADVICE }
          : overrideAdvice(code, this.options.level, details.outcome)),
        ...(blamedAttempt === undefined || isClientSideDelay
          ? {}
          : { node: blamedAttempt.node.name }),
        ...(receipt === undefined ? {} : { receipt }),
      }),
    );
  }

  /** Creates the error with which the request gives up. Subclasses can add advice. */
  protected createError(code: ErrorCode, message: string, details: KvErrorDetails): KvError {
    return new KvError(code, message, details);
  }

  /**
   * Returns the outcome for an error. If the write may have taken effect, also returns the version
   * with which the caller can resend it.
   */
  #outcomeDetails(
    attempts: readonly PastAttempt[],
  ): Pick<KvErrorDetails, 'outcome' | 'version' | 'requestId'> {
    const outcome = this.kind === 'get' ? 'none' : combineOutcomes(attempts, this.#isResend);
    if (outcome === 'none') return { outcome };
    const { version } = this;
    return this.isLinearizable
      ? { outcome, version, requestId: this.requestId }
      : { outcome, version };
  }

  /** Releases everything that the operation holds. Call this before notifying the caller. */
  protected cleanUp(error?: ErrorCode): void {
    this.#trace?.end(error);
    this.endAttempts('ended');
    if (this.plan.signal !== undefined) unlinkFromSignal(this.plan.signal, this);
    this.shared.window.remove(this);
  }
}

/**
 * An attempt after the first one. Each attempt is a separate object, so that a late response is not
 * mistaken for the response to another attempt.
 */
class RetryAttempt implements NodeCall {
  constructor(
    private readonly operation: ClientOperation,
    readonly timeoutMs: number,
  ) {}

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

  onResponse(response: NodeResponse): void {
    this.operation.onResponse(response, this);
  }
}
