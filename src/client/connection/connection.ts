import { backoffMs, type Backoff } from '../../core/load/backoff.js';
import { NOT_INITIALIZED_ADVICE } from '../../core/cluster/init-messages.js';
import { KvError, PROXY_ADVICE, isConnectionRejected, type ErrorCode } from '../../core/errors.js';
import {
  DEFAULT_MAX_DRIFT_MS,
  MAX_TIMEOUT_MS,
  MAX_VALUE_BYTES,
  REPLICA_DRIFT_FACTOR,
  type Limits,
  DEFAULT_LIMITS,
} from '../../core/limits.js';
import type { Version } from '../../core/records/version.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Linker, Welcome } from '../../io/messages/link.js';
import type { Random } from '../../io/ports/random.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import {
  afterDelayOrAbort,
  createDeadlineTimers,
  type CancelTimer,
  type Timers,
} from '../../io/ports/timers.js';
import { ClusterMap } from './discovery/cluster-map.js';
import { Discovery } from './discovery/discovery.js';
import { LaggingNodes } from './probes/lagging-nodes.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import type { Permit } from '../../core/load/window.js';
import { PendingWork } from './pending-work.js';
import { LongPolls } from './probes/long-polls.js';
import { NodeRouter } from './routing/router.js';
import { HEARTBEAT_MS, PING_INTERVAL_MS, RETRY_BACKOFF } from './tuning.js';
import type { ClusterView } from '../api/types/options.js';
import type { NodeState } from './nodes/node-state.js';
import { ServerClock } from './clocks/server-clock.js';
import { SleepClock } from './clocks/sleep-clock.js';
import { linkToSignal, unlinkFromSignal } from '../../core/signals.js';
import { VersionIssuer } from './clocks/version-issuer.js';
import type { Tracing } from './tracing.js';

/** The SDK's access to time, randomness and the network. Simulations pass their own. */
export interface ClientPorts extends Omit<SystemPorts, 'log'> {
  readonly linker: Linker;
  /** Default: `simulated`. */
  readonly processName?: string;
}

interface RequestListener {
  /** Called at the first handshake, before any request is sent. */
  onConnected(): void;
  /** Called after the `onReplaced` listeners, so that a lost lock cancels its requests first. */
  onClusterReplaced(): void;
  abortAll(message: string): void;
}

const REPLACED_ADVICE =
  'A connection never moves to another cluster. If the cluster was replaced on purpose, connect again once its data is restored';

/** How long `close` waits for pending calls before it cancels them. */
const CLOSE_GRACE_MS = 5_000;

/**
 * What every Kv from one `connect()` shares: the links to the nodes, the clock that generates write
 * versions, and the calls that `close` waits for. The first call dials the endpoints. Higher layers
 * keep their own state with {@link perConnection}.
 */
export class Connection {
  readonly map = new ClusterMap();
  readonly discovery: Discovery;
  readonly router: NodeRouter;
  readonly longPolls: LongPolls;
  readonly lagging: LaggingNodes;
  readonly timers: Timers;
  /** The default name of this connection's queue workers. */
  readonly processName: string;
  /** A monotonic clock that also counts the time for which the machine slept, for leases. */
  readonly sleepClock: SleepClock;
  /**
   * Timers for response timeouts. They fire late after an event loop stall, so do not use them for
   * lease expiry, which must never be late.
   */
  readonly deadlines: Timers;
  readonly pending = new PendingWork();
  /**
   * The connection's request window. `requests/` sets this, because this layer cannot import it.
   */
  requests: RequestListener | undefined;
  /** Listeners to call when the connection moves from one `kvctl dev` to the next. */
  readonly onReplaced = new Set<() => void>();
  /** The cluster's size limits. Until a node reports them, these are the largest possible. */
  limits: Limits = { ...DEFAULT_LIMITS, maxValueBytes: MAX_VALUE_BYTES };
  readonly #clock: Clock;
  readonly #random: Random;
  /** Estimates the cluster's wall time from the clocks that the nodes report. */
  readonly #serverClock: ServerClock;
  /** Generates write versions. It is replaced at the first handshake with a cluster. */
  #versionIssuer: VersionIssuer | undefined;
  #stopPings: CancelTimer | undefined;
  #hasDialed = false;
  #hasConnected = false;
  /** Callbacks with which pending `waitUntilConnected` calls recheck the connection's state. */
  readonly #connectWaiters = new Set<() => void>();

  /** The earliest time at which `resyncClock` may measure again. */
  #nextResyncMs = 0;
  readonly #closingController = new AbortController();
  /** True once closing has ended its grace period, so that no request may be sent any more. */
  #isClosed = false;
  #closing: Promise<void> | undefined;

  constructor(
    ports: ClientPorts,
    endpoints: readonly string[],
    readonly tracing?: Tracing,
  ) {
    this.timers = ports.timers;
    this.processName = ports.processName ?? 'simulated';
    this.sleepClock = new SleepClock(ports.clock, ports.timers);
    this.deadlines = createDeadlineTimers(ports.timers, ports.clock);
    this.lagging = new LaggingNodes(this, (node) => this.longPolls.abandon(node));
    this.longPolls = new LongPolls(this, ports.linker, this.lagging);
    this.router = new NodeRouter(this.map, ports.timers);
    this.#clock = ports.clock;
    this.#random = ports.random;
    this.#serverClock = new ServerClock(ports.clock);
    this.discovery = new Discovery(this.map, ports.linker, ports.timers, endpoints, {
      onOpen: (node, welcome, roundTripMs) => this.#onOpen(node, welcome, roundTripMs),
      onChange: () => this.#notifyConnectWaiters(),
      onReplaced: (welcome) => this.#onClusterReplaced(welcome),
    });
  }

  /** Whether any node has completed the handshake since the connection was created. */
  get hasConnected(): boolean {
    return this.#hasConnected;
  }

  /**
   * Resolves when any endpoint has completed the handshake. Rejects:
   *
   * - with UNAVAILABLE and the reason for each endpoint, if none responds within `timeoutMs`;
   * - immediately, if all endpoints refuse this client permanently or the connection is closed;
   * - with CANCELLED, if `signal` is aborted.
   */
  waitUntilConnected(timeoutMs: number | undefined, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const stop = (error?: KvError): void => {
        cancelTimer?.();
        if (signal !== undefined) unlinkFromSignal(signal, caller);
        this.#connectWaiters.delete(checkState);
        if (error === undefined) resolve();
        else reject(error);
      };
      const caller = {
        abort: (cause: unknown) =>
          stop(new KvError('CANCELLED', 'The caller canceled the connection attempt.', { cause })),
      };
      const giveUp = (): void => {
        const message = `No node answered within ${timeoutMs} ms: ${this.describeUnreachable()}.`;
        stop(new KvError(this.unreachableCode(), message));
      };
      const checkState = (): void => {
        if (this.#hasConnected) return stop();
        const refusal = this.#findPermanentError();
        if (refusal !== undefined) stop(refusal);
      };
      const cancelTimer =
        timeoutMs === undefined ? undefined : this.deadlines.after(timeoutMs, giveUp);
      if (signal?.aborted === true) return caller.abort(signal.reason);
      if (signal !== undefined) linkToSignal(signal, caller);
      this.#connectWaiters.add(checkState);
      if (!this.closingSignal.aborted) this.#dial();
      checkState();
    });
  }

  /**
   * Runs `steps`, an application call that needs several requests, and makes `close` wait for it.
   * Rejects if the connection is closing, as {@link checkOpen} describes.
   *
   * `steps` must send its requests through a Kv from `allowWhileClosing`. Otherwise, they would be
   * rejected as new calls during the close.
   */
  async call<T>(steps: () => Promise<T>, isStep = false): Promise<T> {
    this.checkOpen(isStep);
    return this.pending.track(steps);
  }

  /** Returns the time on the monotonic clock. */
  nowMs(): number {
    return this.#clock.monotonicMs();
  }

  /** Returns this connection's estimate of the cluster's wall time. */
  wallMs(): number {
    return this.#serverClock.wallMs();
  }

  /** Whether the client and the nodes use one clock, as in a test store. */
  get isClockShared(): boolean {
    return this.#clock.isShared === true;
  }

  describeCluster(): Omit<ClusterView, 'hedgedRequests'> {
    return this.map.describe(this.discovery.dialer.refused, this.#serverClock.offsetMs);
  }

  /**
   * Generates a write version. It is above every version that this connection has read or written,
   * except those too far in the future for a healthy node to accept.
   */
  stamp(): Version {
    // Before the first handshake, the cluster's drift limit is unknown.
    this.#versionIssuer ??= this.#createVersionIssuer(DEFAULT_MAX_DRIFT_MS);
    const version = this.#versionIssuer.next();
    if (version === undefined)
      throw new KvError('INTERNAL', 'The clock cannot issue another version.');
    return version;
  }

  /**
   * Switches to a new writer id.
   *
   * A caller may query the outcome of a write that timed out. But of serial requests, a key
   * remembers only the last outcome of each writer id. Under a new id, later writes cannot evict
   * that outcome. See `SERIAL_FLAG` in core/paxos/dedup-table.ts.
   */
  changeWriter(): void {
    this.#versionIssuer?.changeWriter();
  }

  /** Records a version seen in a response, so that later stamps are above it. */
  observe(version: Version): void {
    this.#versionIssuer?.observe(version);
  }

  backoffMs(retry: number, backoff: Backoff = RETRY_BACKOFF): number {
    return backoffMs(backoff, retry, this.#random.fraction());
  }

  /** Returns a random unsigned 32-bit integer. */
  randomHash(): number {
    return Math.floor(this.#random.fraction() * 0x1_0000_0000);
  }

  /**
   * Returns the error code to report when no node can be reached. If at least half of the nodes
   * refuse this client or belong to another cluster, it is their code, and otherwise UNAVAILABLE.
   *
   * A refusal is not retryable and ends watches, so a minority must not cause one. That minority
   * may just have a bad certificate or clock while the other nodes restart.
   */
  unreachableCode(): ErrorCode {
    const { nodes } = this.map;
    // NOT_SUPPORTED (HTTP 404) from a proxy that worked earlier is an outage, not a refusal: the
    // proxy is being redeployed.
    const refused = nodes.filter(
      (node) => isRefused(node) && !(this.#hasConnected && node.failure?.code === 'NOT_SUPPORTED'),
    );
    const code = refused.length >= nodes.length / 2 ? refused[0]?.failure?.code : undefined;
    return code ?? 'UNAVAILABLE';
  }

  /** Explains in one line why no node can be reached, with the reason for each endpoint. */
  describeUnreachable(): string {
    const reasons = this.map.nodes.map(({ name, endpoint, foreignWelcome, failure, link }) => {
      // `link.step` is the stage of connecting that the link is waiting for.
      const waiting = `no answer yet${link.step === undefined ? '' : ` to the ${link.step}`}`;
      // A node of another cluster is shown by its endpoint.
      return withName(foreignWelcome === undefined ? name : endpoint, failure?.message ?? waiting);
    });
    for (const { endpoint, message } of this.discovery.dialer.refused)
      reasons.push(withName(endpoint, message));
    const text = [...new Set(reasons)].join('; ');
    if (this.unreachableCode() === 'WRONG_CLUSTER') return `${text}. ${REPLACED_ADVICE}`;
    const hasEmptyNode = this.map.nodes.some(({ isUnidentified }) => isUnidentified);
    return hasEmptyNode ? `${text}. ${NOT_INITIALIZED_ADVICE}` : text;
  }

  /**
   * Throws UNAVAILABLE if the connection is closing. With `isStep`, the request continues an
   * earlier call, and is rejected only once the connection is fully closed. Every call passes
   * through here, so this is also where the first call dials the endpoints.
   */
  checkOpen(isStep = false): void {
    if (isStep ? this.#isClosed : this.closingSignal.aborted) throw closedError();
    this.#dial();
  }

  /** Aborted when the connection starts to close. Work that has no deadline must stop then. */
  get closingSignal(): AbortSignal {
    return this.#closingController.signal;
  }

  /** Resolves after `delayMs`, or as soon as one of the signals is aborted. */
  pause(delayMs: number, ...signals: readonly (AbortSignal | undefined)[]): Promise<void> {
    return new Promise((resolve) => void afterDelayOrAbort(this.timers, delayMs, signals, resolve));
  }

  /** Resolves when the permit is granted or refused, at `untilMs`, or when `signal` is aborted. */
  async waitForPermit(
    permit: Permit,
    untilMs: number,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    while (permit.state === 'waiting' && this.nowMs() < untilMs) {
      if (signal?.aborted === true) return;
      const delayMs = Math.min(untilMs - this.nowMs(), MAX_TIMEOUT_MS);
      await new Promise<void>((resolve) => {
        const cancel = afterDelayOrAbort(this.timers, delayMs, [signal], resolve);
        permit.onDecided = () => {
          cancel();
          resolve();
        };
      });
    }
  }

  /**
   * Returns a random delay between half of `maxMs` and `maxMs`, so that clients that wait for the
   * same event do not all send their requests at once.
   */
  jitterMs(maxMs: number): number {
    return maxMs * (1 - this.#random.fraction() / 2);
  }

  /** A random id of 16 hexadecimal characters. */
  randomId(): string {
    return Buffer.from(this.#random.bytes(8)).toString('hex');
  }

  /** Measures the clocks of all nodes again. Called when a node has rejected a version. */
  resyncClock(): void {
    const nowMs = this.nowMs();
    if (nowMs < this.#nextResyncMs) return;
    // Many versions may be refused at once, and one measurement serves them all.
    this.#nextResyncMs = nowMs + HEARTBEAT_MS;
    for (const node of this.map.nodes) node.clockOffsets.clear();
    this.#pingAll();
  }

  /**
   * Aborts `closingSignal`, which makes the locks release themselves. Then lets earlier calls
   * finish for up to `CLOSE_GRACE_MS`, cancels the rest, and closes the links.
   */
  close(): Promise<void> {
    if (this.#closing === undefined) {
      this.#closing = Promise.resolve().then(() => this.#close());
      // Set `#closing` first: the listeners of this signal may call `close` again.
      this.#closingController.abort(closedError());
    }
    return this.#closing;
  }

  async #close(): Promise<void> {
    await this.pending.waitUntilIdle(this.deadlines, CLOSE_GRACE_MS);
    this.#isClosed = true;
    this.#notifyConnectWaiters();
    this.requests?.abortAll(
      `The request had not finished ${CLOSE_GRACE_MS} ms after the connection was closed.`,
    );
    this.#stopPings?.();
    await Promise.all([this.discovery.close(), this.longPolls.close()]);
  }

  #dial(): void {
    if (this.#hasDialed) return;
    this.#hasDialed = true;
    this.discovery.dialer.dialEndpoints();
  }

  /**
   * Returns an error if waiting for a handshake is pointless, because the connection is closed or
   * every endpoint has refused this client.
   */
  #findPermanentError(): KvError | undefined {
    if (this.#isClosed) return closedError();
    const { nodes } = this.map;
    const { refused } = this.discovery.dialer;
    if (refused[0] !== undefined && nodes.length === 0)
      return new KvError(refused[0].code, refused[0].message, { node: refused[0].endpoint });
    if (nodes.length === 0 || !nodes.every(isRefused)) return undefined;
    const code = this.unreachableCode();
    const details = code === 'UNAUTHENTICATED' ? {} : { advice: PROXY_ADVICE };
    return new KvError(code, this.describeUnreachable(), details);
  }

  #notifyConnectWaiters(): void {
    for (const checkState of this.#connectWaiters) checkState();
  }

  /** Handles a completed handshake with a node. */
  #onOpen(node: NodeState, welcome: Welcome, roundTripMs: number): void {
    node.clockOffsets.clear();
    this.#recordClockSample(node, welcome.wallMs, roundTripMs);
    this.#updateClock();
    const { maxKeyBytes, maxValueBytes } = welcome;
    this.limits = { ...this.limits, maxKeyBytes, maxValueBytes };
    this.#stopPings ??= this.timers.every(PING_INTERVAL_MS, () => this.#onPingInterval());
    if (this.#hasConnected) return;
    this.#hasConnected = true;
    this.#versionIssuer = this.#createVersionIssuer(welcome.maxDriftMs);
    this.requests?.onConnected();
    this.#notifyConnectWaiters();
  }

  #createVersionIssuer(maxDriftMs: number): VersionIssuer {
    return new VersionIssuer({
      wallMs: () => this.#serverClock.wallMs(),
      random: this.#random,
      // Replicas accept versions that are this far ahead of their clocks.
      maxDriftMs: REPLICA_DRIFT_FACTOR * maxDriftMs,
    });
  }

  /**
   * Discards the state of the previous `kvctl dev` after the next one has replaced it.
   * See "Cluster replacement" in docs/failures.md.
   */
  #onClusterReplaced(welcome: Welcome): void {
    process.emitWarning(
      `The endpoints of a Quorate connection now belong to another cluster, "${welcome.clusterName}" ` +
        `(${this.map.identity}). The connection now uses that cluster. Its locks are lost, its ` +
        'watches restart, and its earlier writes may be gone.',
      { code: 'QUORATE_CLUSTER_REPLACED' },
    );
    this.#versionIssuer = this.#createVersionIssuer(welcome.maxDriftMs);
    this.longPolls.prune();
    for (const listener of Array.from(this.onReplaced)) listener();
    this.requests?.onClusterReplaced();
  }

  #recordClockSample(node: NodeState, wallMs: number, roundTripMs: number): void {
    // If the local clock was set or the machine slept, all earlier measurements are void.
    if (this.#serverClock.detectJump())
      for (const { clockOffsets: offsets } of this.map.nodes) offsets.clear();
    node.clockOffsets.add(wallMs, this.#clock.wallMs(), roundTripMs);
  }

  #updateClock(): void {
    this.#serverClock.update(this.map.nodes);
    this.#versionIssuer?.resetIfTooFarAhead();
  }

  #onPingInterval(): void {
    this.discovery.checkForMovedMembers(this.nowMs());
    this.longPolls.prune();
    this.#pingAll();
  }

  #pingAll(): void {
    for (const node of this.map.nodes) if (node.open) void this.#ping(node);
  }

  async #ping(node: NodeState): Promise<void> {
    const sentMs = this.nowMs();
    const response = await node.link.ping(Math.ceil(node.roundTrips.minMs) + LONG_SILENCE_MS);
    if (response.kind !== 'pong') return;
    const roundTripMs = this.nowMs() - sentMs;
    node.onPong(response, sentMs, roundTripMs);
    this.#recordClockSample(node, response.wallMs, roundTripMs);
    this.discovery.onPong(node, response);
    this.map.markFarNodes();
    this.#updateClock();
  }
}

/** Returns a getter for a feature's state, which is created once per connection, on first use. */
export function perConnection<T extends object>(
  create: (connection: Connection) => T,
): (connection: Connection) => T {
  const states = new WeakMap<Connection, T>();
  return (connection) => {
    let state = states.get(connection);
    if (state === undefined) states.set(connection, (state = create(connection)));
    return state;
  };
}

function isRefused({ failure }: NodeState): boolean {
  return (
    failure !== undefined &&
    (isConnectionRejected(failure.code) || failure.code === 'WRONG_CLUSTER')
  );
}

function closedError(): KvError {
  const advice = 'Connect again.';
  return new KvError('UNAVAILABLE', 'This connection has been closed.', { advice });
}

function withName(name: string, message: string): string {
  return message.startsWith(name) ? message : `${name}: ${message}`;
}
