import type { KvError } from '../../core/errors.js';
import { backoffMs, type Backoff } from '../../core/load/backoff.js';
import type { ConnectStep } from '../../io/messages/link.js';
import type { Clock } from '../../io/ports/clock.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { NodeConnection, type DialTarget } from './node-connection.js';

/** Each step has a time of its own. A lookup takes 5 s for each name server that is dead. */
const STEPS = {
  lookup: { timeoutMs: 30_000, failure: 'has a name whose lookup did not end' },
  dial: { timeoutMs: 5_000, failure: 'did not accept a connection' },
  greeting: { timeoutMs: 5_000, failure: 'sent no greeting' },
} as const satisfies Record<ConnectStep, object>;

const USUAL: Backoff = { baseMs: 50, maxMs: 2_000 };
/** Each attempt costs the node a handshake. Clients that retried quickly would keep it full. */
const IF_FULL: Backoff = { baseMs: 2_000, maxMs: 8_000 };
/** A node of another cluster is tried again, but rarely: it may be reconfigured meanwhile. */
const IF_FOREIGN_MS = 5_000;

/** Checks for silence are a round trip apart, within these bounds. Two outlast a resend of TCP. */
const CHECK_MS = { least: 125, most: 1_000 };
/** The first silent check sends a ping. That gets two more before a second connection is dialled. */
const SILENT_CHECKS = 3;
/** Node.js reads nothing while a write is blocked, and a slow link frees its buffer in large steps. */
const SILENT_CHECKS_IF_BLOCKED = 12;
/** A connection that is silent for this long ends, also without another to take its place. */
const DEAD_MS = 7_000;
const KEEPALIVE_MS = 5_000;

export interface LinkLifeOptions extends DialTarget {
  readonly clock: Clock;
  /** When to dial after a failure. Foreign is a node of another cluster or protocol. */
  readonly redials: 'always' | 'unless-foreign' | 'on-demand';
  /** No step of connecting gets less time than this. */
  readonly patienceMs?: number;
}

export interface LinkUser {
  /** Whether calls wait for an answer. */
  isWaiting(): boolean;
  /** Whether a call waits that nobody would repeat. A short silence must not cost it its connection. */
  isCommitted?(): boolean;
  /** Must lead to {@link LinkLife.accept}, after a greeting if there is one, or end the connection. */
  onConnected(connection: NodeConnection): void;
  /** The connection in use has ended, or there is none and an attempt has failed. */
  onDown(why: KvError): void;
}

/**
 * The life of a link to one endpoint, for the SDK, peers and tools alike.
 *
 * ```
 * paused ──► connecting ──accepted──► open ──no answer to a ping──► silent, and connecting beside it
 *   ▲            │ failed              │ ▲                            │
 *   └────────────┴───────── ended ─────┘ └── the first one to speak ──┘
 * ```
 *
 * Silence may mean a busy, far or frozen node, or a connection that a NAT has forgotten. No time
 * limit tells these apart, but a new connection does: only in the last case is it greeted while
 * the old one stays silent. There is at most one attempt at a time, and none after `stop`.
 */
export class LinkLife {
  /** What the latest attempt is waiting for. */
  step: ConnectStep = 'lookup';
  #inUse: NodeConnection | undefined;
  #attempt: NodeConnection | undefined;
  /** Includes connections that only finish their calls, because the node takes no new ones on them. */
  readonly #all = new Set<NodeConnection>();
  #isStopped = false;
  /** Whether the last attempt did not reach the node, as opposed to being refused or cut off later. */
  #isDown = false;
  #failures = 0;
  #openedAtMs = 0;
  /** Ends the time of the attempt's step, or the pause before the next attempt. */
  #cancelWait: CancelTimer | undefined;

  #cancelCheck: CancelTimer | undefined;
  #stopKeepalive: CancelTimer | undefined;
  #receivedBytes = 0;
  #blockedBytes = 0;
  #silentChecks = 0;
  #roundTripMs = 0;
  #checkMs = CHECK_MS.least;

  constructor(
    private readonly options: LinkLifeOptions,
    private readonly user: LinkUser,
  ) {}

  get resolvedAddress(): string | undefined {
    return this.#inUse?.resolvedAddress;
  }

  /** The connection for a new call. If there is none, it dials, and the user hears of the result. */
  connect(): NodeConnection | undefined {
    const session = this.#inUse?.session;
    if (session?.closed === true || session?.destroyed === true) this.#release();
    if (this.#inUse === undefined) this.#dial();
    return this.#inUse;
  }

  /** The node is known to run again, so the pause after an attempt that did not reach it ends. */
  hurry(): void {
    if (!this.#isDown || this.#attempt !== undefined) return;
    this.#endWait();
    this.connect();
  }

  /** The node has greeted on this connection. Returns whether it is the one to use from now on. */
  accept(connection: NodeConnection, roundTripMs: number): boolean {
    if (this.#inUse !== undefined && !this.#hasSpoken()) {
      if (!this.#isReplaceable) this.#endAttempt();
      else this.#inUse.end('was silent on one connection, and has answered on a new one');
    }
    if (connection !== this.#attempt) return false;
    const { clock, timers } = this.options;
    this.#endWait();
    this.#attempt = undefined;
    this.#inUse = connection;
    this.#isDown = false;
    this.#openedAtMs = clock.monotonicMs();
    this.#roundTripMs = 0;
    this.#measured(roundTripMs);
    this.#stopKeepalive = timers.every(KEEPALIVE_MS, () => {
      this.expectAnswer();
      this.#ping(connection);
    });
    return true;
  }

  /** Call this after a write. Silence is checked only while something waits. */
  expectAnswer(): void {
    if (this.#cancelCheck !== undefined || this.#inUse === undefined) return;
    this.#receivedBytes = this.#inUse.receivedBytes;
    this.#cancelCheck = this.options.timers.after(this.#checkMs, this.#check);
  }

  /** Dials no more. The connection in use stays. */
  stop(): void {
    this.#isStopped = true;
    this.#endAttempt();
  }

  close(why: KvError): void {
    this.stop();
    for (const connection of this.#all) connection.end(why);
  }

  #dial(): void {
    if (this.#isStopped || this.#cancelWait !== undefined) return;
    const connection: NodeConnection = new NodeConnection(this.options, {
      onStep: (step) => this.#begin(connection, step),
      onConnected: () => this.user.onConnected(connection),
      onEnd: (why) => this.#onEnd(connection, why),
    });
    this.#attempt = connection;
    this.#all.add(connection);
    this.#begin(connection, 'lookup');
  }

  #begin(attempt: NodeConnection, step: ConnectStep): void {
    const { timers, patienceMs = 0 } = this.options;
    const timeoutMs = Math.max(STEPS[step].timeoutMs, patienceMs);
    this.step = step;
    this.#cancelWait?.();
    this.#cancelWait = timers.after(timeoutMs, () => {
      attempt.end(`${STEPS[step].failure} within ${timeoutMs} ms`);
    });
  }

  #onEnd(connection: NodeConnection, why: KvError): void {
    this.#all.delete(connection);
    const wasInUse = connection === this.#inUse;
    if (wasInUse) {
      // One that breaks right after it has opened does not reset the backoff.
      const wasStable = this.options.clock.monotonicMs() - this.#openedAtMs > USUAL.maxMs;
      this.#failures = wasStable ? 0 : this.#failures + 1;
      this.#release();
    } else if (connection === this.#attempt) {
      this.#failures++;
      this.#attempt = undefined;
      this.#endWait();
    } else return;
    this.#isDown = !wasInUse && why.code === 'UNAVAILABLE';
    if (this.#attempt === undefined) this.#pause(why, wasInUse);
    if (this.#inUse === undefined) this.user.onDown(why);
  }

  #pause(why: KvError, wasOpen: boolean): void {
    const { redials, timers, random } = this.options;
    this.#endWait();
    const mayRedial = redials === 'always' || (redials === 'unless-foreign' && !isForeign(why));
    if (this.#isStopped || (this.#inUse === undefined && !mayRedial)) return;
    const delayMs = isForeign(why)
      ? IF_FOREIGN_MS
      : reconnectDelayMs(this.#failures, why.code === 'OVERLOADED' && !wasOpen, random.fraction());
    this.#cancelWait = timers.after(delayMs, () => {
      this.#cancelWait = undefined;
      // While a connection is in use, the next silent check dials.
      if (this.#inUse === undefined) this.#dial();
    });
  }

  /** Counts checks, not time: while this process stands still, it could not hear anything. */
  readonly #check = (): void => {
    const connection = this.#inUse as NodeConnection;
    this.#cancelCheck = undefined;
    // The last calls of a closed session have deadlines, and the next call dials anyway.
    if (connection.session.closed && this.options.redials === 'on-demand') return this.#release();
    if (!this.#hasSpoken()) {
      const checks = ++this.#silentChecks;
      if (checks * this.#checkMs >= DEAD_MS)
        return connection.end(`has been silent for ${DEAD_MS} ms`);
      if (checks === 1) this.#ping(connection);
      const enough = this.#blockedBytes > 0 ? SILENT_CHECKS_IF_BLOCKED : SILENT_CHECKS;
      if (checks >= enough && this.#isReplaceable) this.#dial();
    } else if (!this.user.isWaiting()) return;
    this.#cancelCheck = this.options.timers.after(this.#checkMs, this.#check);
  };

  /** After a GOAWAY, Node.js sends no pings. Silence then says nothing about the calls that wait. */
  get #isReplaceable(): boolean {
    if (this.#inUse?.session.closed === true) return !this.user.isWaiting();
    return this.user.isCommitted?.() !== true;
  }

  /** Whether the connection in use has moved since the last check. If so, no other is needed. */
  #hasSpoken(): boolean {
    const { receivedBytes, blockedBytes } = this.#inUse as NodeConnection;
    const hasMoved = receivedBytes > this.#receivedBytes || blockedBytes < this.#blockedBytes;
    this.#receivedBytes = receivedBytes;
    this.#blockedBytes = blockedBytes;
    if (!hasMoved) return false;
    this.#silentChecks = 0;
    this.#endAttempt();
    return true;
  }

  /** HTTP/2 answers a ping, also while the node reads no calls because it has too many. */
  #ping({ session }: NodeConnection): void {
    if (session.destroyed) return;
    session.ping((error, roundTripMs) => {
      if (error === null) this.#measured(roundTripMs);
    });
  }

  /** One long round trip may be a stall. Two are the distance. */
  #measured(roundTripMs: number): void {
    const distanceMs = Math.min(roundTripMs, this.#roundTripMs || roundTripMs, CHECK_MS.most);
    this.#checkMs = Math.max(distanceMs, CHECK_MS.least);
    this.#roundTripMs = roundTripMs;
  }

  #release(): void {
    this.#cancelCheck?.();
    this.#stopKeepalive?.();
    this.#inUse = this.#cancelCheck = undefined;
    this.#silentChecks = this.#blockedBytes = 0;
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

/** A refused identity does not count, because its file may be replaced at any time. */
export function isForeign({ code }: Pick<KvError, 'code'>): boolean {
  return code === 'WRONG_CLUSTER' || code === 'INCOMPATIBLE';
}

/** How long to wait after this many failed attempts in a row. `fraction` is random, from 0 to 1. */
export function reconnectDelayMs(failures: number, isFull: boolean, fraction: number): number {
  if (isFull) return backoffMs(IF_FULL, failures, fraction);
  return backoffMs(USUAL, failures, 0.5 + fraction / 2);
}
