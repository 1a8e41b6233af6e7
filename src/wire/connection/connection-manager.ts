import type { KvError } from '../../core/errors.js';
import { backoffMs, type Backoff } from '../../core/load/backoff.js';
import type { ConnectStep } from '../../io/messages/link.js';
import type { Clock } from '../../io/ports/clock.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { TransportDialer, DialTarget, Transport } from './transport.js';

/**
 * The steps of connecting, each with its own timeout. A DNS lookup takes 5 s for each name server
 * that is down.
 */
const STEPS = {
  lookup: { timeoutMs: 30_000, failure: 'could not be resolved' },
  dial: { timeoutMs: 5_000, failure: 'did not accept a connection' },
  greeting: { timeoutMs: 5_000, failure: 'did not complete the handshake' },
} as const satisfies Record<ConnectStep, object>;

const DEFAULT_BACKOFF: Backoff = { baseMs: 50, maxMs: 2_000 };
/**
 * The backoff when the node is at its connection limit. Each attempt costs the node a handshake, so
 * fast retries would keep it overloaded.
 */
const OVERLOADED_BACKOFF: Backoff = { baseMs: 2_000, maxMs: 8_000 };
/**
 * A node of another cluster or protocol is retried rarely. It may be reconfigured in the meantime.
 */
const FOREIGN_RETRY_MS = 5_000;

/**
 * While a response is expected, a periodic check tests whether the connection has transferred any
 * data. The interval is the round-trip time, within these bounds. Even at the minimum, two
 * intervals are longer than a TCP retransmission takes.
 */
const CHECK_INTERVAL_MS = { min: 125, max: 1_000 };
/**
 * After this many consecutive checks without data, a second connection is dialed. The first such
 * check sends a ping.
 */
const SILENT_CHECKS = 3;
/**
 * Applies instead of `SILENT_CHECKS` while the kernel's send buffer is full. Node.js reads nothing
 * then, and a slow link drains that buffer in large steps, so longer silences are normal.
 */
const SILENT_CHECKS_IF_BLOCKED = 12;
/** A connection that is silent for this long is closed, even if there is no replacement. */
const MAX_SILENT_MS = 7_000;
/** How often an open connection is pinged. */
const KEEPALIVE_MS = 5_000;

export interface ConnectionManagerOptions extends DialTarget {
  readonly clock: Clock;
  /**
   * When to reconnect after a failure. A foreign node belongs to another cluster or has an
   * incompatible protocol. `on-demand` waits for the next `connect()`.
   */
  readonly redials: 'always' | 'unless-foreign' | 'on-demand';
  /** A lower bound on the timeout of each connection step. */
  readonly minStepTimeoutMs?: number;
  /** Caps the backoff, for tests that restart a node many times a second. Default: no extra cap. */
  readonly maxBackoffMs?: number | undefined;
}

/** The client that sends calls over the managed connection. */
export interface ConnectionUser<C extends Transport = Transport> {
  /** Returns whether any calls are waiting for a response. */
  hasCallsInFlight(): boolean;
  /**
   * Returns whether a call is in flight that nobody would retry. Its connection is then not
   * replaced because of a short silence.
   */
  hasNonRetryableCall?(): boolean;
  /**
   * Must either call {@link ConnectionManager.accept}, after the handshake if there is one, or end
   * the connection.
   */
  onConnected(connection: C): void;
  /**
   * Called when the active connection has ended, or when there is none and an attempt has failed.
   */
  onDown(reason: KvError): void;
}

/**
 * Maintains the connection to one endpoint: it dials, reconnects with backoff, and replaces a
 * connection that has gone silent. The SDK, peers and operator tools all use it.
 *
 * 1. The user calls `connect`, and `#dial` opens a connection, called the *attempt*.
 * 2. The user completes the handshake and calls `accept`. The attempt is now the *active*
 *    connection.
 * 3. After each write, the user calls `expectResponse`, which starts the `#checkSilence` timer.
 * 4. If no data arrives, `#checkSilence` sends a ping, and later dials a second connection. The
 *    connection that responds first is kept.
 * 5. When a connection ends, `#onEnd` schedules the next attempt after a backoff.
 *
 * Silence may mean a busy, distant or frozen node, or a connection that a NAT has dropped. A
 * timeout cannot tell these apart. But only after a drop does a second connection complete its
 * handshake while the old connection stays silent.
 *
 * There is at most one attempt at a time, and none after `stop`.
 */
export class ConnectionManager<C extends Transport = Transport> {
  /** The step that the latest connection attempt has reached. */
  step: ConnectStep = 'lookup';
  /** The connection that carries new calls. */
  #active: C | undefined;
  /**
   * The connection that is being opened, either because none is active or to replace a silent one.
   */
  #attempt: C | undefined;
  /**
   * All open connections, including those that are only finishing their calls because the server
   * has sent GOAWAY, HTTP/2's notice of a graceful shutdown.
   */
  readonly #openConnections = new Set<C>();
  #isStopped = false;
  /**
   * Whether the last attempt failed to reach the node, as opposed to being refused or disconnected
   * later.
   */
  #isUnreachable = false;
  /** The number of consecutive failures, which determines the backoff. */
  #consecutiveFailures = 0;
  #openedAtMs = 0;
  /** Cancels the timeout of the attempt's current step, or the backoff before the next attempt. */
  #cancelWait: CancelTimer | undefined;

  #cancelSilenceCheck: CancelTimer | undefined;
  #stopKeepalive: CancelTimer | undefined;
  /** The total bytes that the active connection had received at the last silence check. */
  #lastReceivedBytes = 0;
  /** The bytes that were waiting for space in the kernel's send buffer at that check. */
  #lastBlockedBytes = 0;
  #silentChecks = 0;
  /** The latest round-trip time, or 0 if none has been measured on this connection. */
  #roundTripMs = 0;
  #checkIntervalMs = CHECK_INTERVAL_MS.min;

  constructor(
    private readonly dialer: TransportDialer<C>,
    private readonly options: ConnectionManagerOptions,
    private readonly user: ConnectionUser<C>,
  ) {}

  get resolvedAddress(): string | undefined {
    return this.#active?.resolvedAddress;
  }

  /**
   * Returns the connection for a new call. If there is none, it starts dialing, and notifies the
   * user of the result.
   */
  connect(): C | undefined {
    if (this.#active?.acceptsStreams === false) this.#releaseActive();
    if (this.#active === undefined) this.#dial();
    return this.#active;
  }

  /**
   * Called when the node is known to be running again. Skips the backoff if the last attempt failed
   * to reach it.
   */
  reconnectNow(): void {
    if (!this.#isUnreachable || this.#attempt !== undefined) return;
    this.#endWait();
    this.connect();
  }

  /**
   * Called when the node has responded on a new connection. If that connection was dialed to
   * replace a silent one, ends one of the two. Returns whether the new connection is still open.
   */
  keeps(connection: C): boolean {
    if (this.#active !== undefined) this.#endSilentOrNewConnection(this.#active);
    // Ending the attempt clears `#attempt`, whether that happened just now or earlier.
    return connection === this.#attempt;
  }

  /**
   * Called when the handshake on a connection has completed. Returns whether that connection is now
   * the active one.
   */
  accept(connection: C, roundTripMs: number): boolean {
    if (!this.keeps(connection)) return false;
    const { clock, timers } = this.options;
    this.#endWait();
    this.#attempt = undefined;
    this.#active = connection;
    this.#isUnreachable = false;
    this.#openedAtMs = clock.monotonicMs();
    this.#roundTripMs = 0;
    this.#recordRoundTrip(roundTripMs);
    this.#stopKeepalive = timers.every(KEEPALIVE_MS, () => {
      this.expectResponse();
      this.#ping(connection);
    });
    return true;
  }

  /**
   * Starts the silence checks, which run only while a response is expected. Call this after a
   * write.
   */
  expectResponse(): void {
    if (this.#cancelSilenceCheck !== undefined || this.#active === undefined) return;
    this.#lastReceivedBytes = this.#active.receivedBytes;
    this.#cancelSilenceCheck = this.options.timers.after(this.#checkIntervalMs, this.#checkSilence);
  }

  /** Stops dialing. The active connection stays open. */
  stop(): void {
    this.#isStopped = true;
    this.#endAttempt();
  }

  close(reason: KvError): void {
    this.stop();
    for (const connection of this.#openConnections) connection.end(reason);
  }

  /** Ends either the silent connection, or the attempt that was dialed to replace it. */
  #endSilentOrNewConnection(silent: C): void {
    // If the silent connection has recovered, this call ends the attempt.
    if (this.#updateProgress()) return;
    if (this.#isReplaceable)
      silent.end('stopped responding on one connection, but responded on a new one');
    else this.#endAttempt();
  }

  #dial(): void {
    // A pending timer means that an attempt or a backoff is already in progress.
    if (this.#isStopped || this.#cancelWait !== undefined) return;
    const connection: C = this.dialer(this.options, {
      onStep: (step) => this.#startStep(connection, step),
      onConnected: () => this.user.onConnected(connection),
      onEnd: (reason) => this.#onEnd(connection, reason),
    });
    this.#attempt = connection;
    this.#openConnections.add(connection);
    this.#startStep(connection, 'lookup');
  }

  #startStep(attempt: C, step: ConnectStep): void {
    const { timers, minStepTimeoutMs = 0 } = this.options;
    const timeoutMs = Math.max(STEPS[step].timeoutMs, minStepTimeoutMs);
    this.step = step;
    this.#cancelWait?.();
    this.#cancelWait = timers.after(timeoutMs, () => {
      attempt.end(`${STEPS[step].failure} within ${timeoutMs} ms`);
    });
  }

  /**
   * Handles the end of any connection. A connection that is neither active nor the attempt is only
   * forgotten.
   */
  #onEnd(connection: C, reason: KvError): void {
    this.#openConnections.delete(connection);
    const wasActive = connection === this.#active;
    if (wasActive) {
      // A connection that breaks right after opening does not reset the backoff.
      const wasStable = this.options.clock.monotonicMs() - this.#openedAtMs > DEFAULT_BACKOFF.maxMs;
      this.#consecutiveFailures = wasStable ? 0 : this.#consecutiveFailures + 1;
      this.#releaseActive();
    } else if (connection === this.#attempt) {
      this.#consecutiveFailures++;
      this.#attempt = undefined;
      this.#endWait();
    } else return;
    this.#isUnreachable = !wasActive && reason.code === 'UNAVAILABLE';
    if (this.#attempt === undefined) this.#scheduleReconnect(reason, wasActive);
    if (this.#active === undefined) this.user.onDown(reason);
  }

  #scheduleReconnect(reason: KvError, wasOpen: boolean): void {
    const { redials, timers, random, maxBackoffMs = Infinity } = this.options;
    this.#endWait();
    const mayRedial = redials === 'always' || (redials === 'unless-foreign' && !isForeign(reason));
    if (this.#isStopped || (this.#active === undefined && !mayRedial)) return;
    const wasRefusedAsOverloaded = reason.code === 'OVERLOADED' && !wasOpen;
    const delayMs = isForeign(reason)
      ? FOREIGN_RETRY_MS
      : reconnectDelayMs(this.#consecutiveFailures, wasRefusedAsOverloaded, random.fraction());
    this.#cancelWait = timers.after(Math.min(delayMs, maxBackoffMs), () => {
      this.#cancelWait = undefined;
      // While there is an active connection, the next silence check does the dialing.
      if (this.#active === undefined) this.#dial();
    });
  }

  /**
   * Runs one silence check. A continued silence first triggers a ping, then a second connection,
   * and finally closes this one. It counts checks rather than elapsed time, so that a stall of this
   * process is not mistaken for silence of the node.
   */
  readonly #checkSilence = (): void => {
    const connection = this.#active as C;
    this.#cancelSilenceCheck = undefined;
    // The server has sent GOAWAY, so an on-demand connection needs no more checks. Its last calls
    // have their own deadlines, and the next call dials a new connection.
    if (connection.isDraining && this.options.redials === 'on-demand') return this.#releaseActive();
    const hasProgressed = this.#updateProgress();
    // No response is expected any more. `expectResponse` starts the checks again.
    if (hasProgressed && !this.user.hasCallsInFlight()) return;
    if (!hasProgressed) {
      const checks = ++this.#silentChecks;
      if (checks * this.#checkIntervalMs >= MAX_SILENT_MS)
        return connection.end(`has been silent for ${MAX_SILENT_MS} ms`);
      if (checks === 1) this.#ping(connection);
      const checksBeforeRedial =
        this.#lastBlockedBytes > 0 ? SILENT_CHECKS_IF_BLOCKED : SILENT_CHECKS;
      if (checks >= checksBeforeRedial && this.#isReplaceable) this.#dial();
    }
    this.#cancelSilenceCheck = this.options.timers.after(this.#checkIntervalMs, this.#checkSilence);
  };

  /** Whether the active connection may be replaced if it is silent. */
  get #isReplaceable(): boolean {
    // After a GOAWAY, Node.js sends no pings, so silence is no evidence that the calls in flight
    // are lost.
    if (this.#active?.isDraining === true) return !this.user.hasCallsInFlight();
    return this.user.hasNonRetryableCall?.() !== true;
  }

  /**
   * Samples the active connection's byte counters. Returns true if the connection has received or
   * sent data since the last sample. In that case, also resets the silence count and ends any
   * attempt to replace the connection.
   */
  #updateProgress(): boolean {
    const { receivedBytes, blockedBytes } = this.#active as C;
    const hasProgressed =
      receivedBytes > this.#lastReceivedBytes || blockedBytes < this.#lastBlockedBytes;
    this.#lastReceivedBytes = receivedBytes;
    this.#lastBlockedBytes = blockedBytes;
    if (!hasProgressed) return false;
    this.#silentChecks = 0;
    this.#endAttempt();
    return true;
  }

  #ping(connection: C): void {
    connection.ping((roundTripMs) => this.#recordRoundTrip(roundTripMs));
  }

  /**
   * Adapts the check interval. It uses the shorter of the last two round trips, because a single
   * long one may come from a stalled event loop.
   */
  #recordRoundTrip(roundTripMs: number): void {
    // The first measurement on a connection has no predecessor, and is used alone.
    const previousMs = this.#roundTripMs || roundTripMs;
    const latencyMs = Math.min(roundTripMs, previousMs, CHECK_INTERVAL_MS.max);
    this.#checkIntervalMs = Math.max(latencyMs, CHECK_INTERVAL_MS.min);
    this.#roundTripMs = roundTripMs;
  }

  /** Stops using and monitoring the active connection, without closing it. */
  #releaseActive(): void {
    this.#cancelSilenceCheck?.();
    this.#stopKeepalive?.();
    this.#active = this.#cancelSilenceCheck = undefined;
    this.#silentChecks = this.#lastBlockedBytes = 0;
  }

  #endAttempt(): void {
    const attempt = this.#attempt;
    this.#attempt = undefined;
    this.#endWait();
    attempt?.end('is no longer needed');
  }

  #endWait(): void {
    this.#cancelWait?.();
    this.#cancelWait = undefined;
  }
}

/**
 * Returns whether the error comes from a node of another cluster or protocol. A rejected TLS
 * identity does not count, because its file may be replaced at any time.
 */
export function isForeign({ code }: Pick<KvError, 'code'>): boolean {
  return code === 'WRONG_CLUSTER' || code === 'INCOMPATIBLE';
}

/**
 * Returns the delay after this many consecutive failures. `fraction` is a random number from 0 to
 * 1.
 */
export function reconnectDelayMs(
  failures: number,
  isOverloaded: boolean,
  fraction: number,
): number {
  if (isOverloaded) return backoffMs(OVERLOADED_BACKOFF, failures, fraction);
  // `backoffMs` scales an exponentially growing bound by its last argument. Use only the upper half
  // of that range here.
  return backoffMs(DEFAULT_BACKOFF, failures, 0.5 + fraction / 2);
}
