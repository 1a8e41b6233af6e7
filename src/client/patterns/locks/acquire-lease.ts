// Acquires a lock or leadership. Both are a lease: one key that names its holder.
//
// A lease expires when its record has not changed for a full TTL. `LeaseObserver` measures that on
// monotonic clocks. The key's own, much longer TTL only removes abandoned records.
//
// One replica of the key keeps a queue of the waiters. When the lease is released, it gives the
// next waiter a *turn*: a notice that this waiter may try to acquire the lease now.

import { toLatin1 } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import type { LockTurn } from '../../../core/watch/lock-ticket.js';
import type { Entry } from '../../api/types/options.js';
import { viewOf } from '../../keys/view.js';
import { forLease, readSendTime } from '../renewals.js';
import { HOLD_TTL_FRACTION, isEvictedRequest, Lease, type LeaseConfig } from './lease.js';
import { QueuePlace } from './queue-place.js';
import { storageTtlOf, HANDOVER_RECORD, type LeaseKv, type LeaseRecord } from './lease-record.js';
import { LEASE_POLL_MS, getLeaseFairness } from './lease-fairness.js';
import { LeaseObserver } from './lease-observer.js';
import type { Expect } from '../../api/types/linearizable.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import { Permit, KeyWindows } from '../../../core/load/window.js';
import { CombinedSignal } from '../../../core/signals.js';
import { DELETE } from '../../api/delete.js';

/**
 * The limit on a connection's waiters in the cluster's queue for one lock. Each waiter starts with
 * a Paxos round on the lock's key, which delays the holder.
 */
const LOCK_WINDOW = { calls: 4, bytes: Infinity };
const getLockWindows = perConnection(() => new KeyWindows<string>(LOCK_WINDOW));

/** An acquired lease is used only if the response arrived within this fraction of its TTL. */
const MAX_RESPONSE_TTL_FRACTION = 0.5;
/**
 * The minimum timeout of the compare-and-set, so that a short `waitMs` can still acquire a free
 * lease.
 */
const MIN_ACQUIRE_TIMEOUT_MS = 500;
/** The minimum timeout for reading a lease that another client holds. */
const MIN_READ_TIMEOUT_MS = 50;
/**
 * The replica that keeps the queue may miss a release, so a waiter reads the key itself this often.
 */
const MAX_QUEUE_WAIT_MS = 10_000;

const WAIT_ADVICE = 'Wait longer, or try again later.';
const TOO_SLOW_MESSAGE =
  'Responses take more than half of its time to live, so it needs a longer ttlMs.';
const TOO_SLOW_ADVICE =
  'Raise the time to live, or look for slow replicas with `kvctl cluster status`.';

/** What an acquisition does next. README.md lists the transitions. */
type State =
  /**
   * `yield` waits for a turn before the first try. `read` finds out who holds the lease. `queue`
   * waits for a turn, or until the holder's lease expires.
   */
  | { readonly kind: 'yield' | 'read' | 'queue' }
  /** `wasLate`: an earlier write succeeded, but its response was too late to be used. */
  | { readonly kind: 'try'; readonly expect: Expect<LeaseRecord>; readonly wasLate?: boolean }
  | { readonly kind: 'back-off'; readonly failure: KvError }
  | { readonly kind: 'acquired'; readonly lease: Lease };

const TRY_ABSENT: State = { kind: 'try', expect: 'absent' };

/**
 * Thrown if other clients hold or are queued for the lease for longer than the caller is willing to
 * wait.
 */
export class LeaseHeldError extends KvError {}

/**
 * Waits until the lease is free or expired, and acquires it. Rejects with TIMED_OUT, with
 * CANCELLED, with UNAVAILABLE if the connection is closed, or with any error that retrying cannot
 * fix.
 */
export function acquireLease(
  kv: LeaseKv,
  connection: Connection,
  config: LeaseConfig,
): Promise<Lease> {
  connection.checkOpen();
  return connection.pending.track(async () => {
    const cancellation = new CombinedSignal(connection.closingSignal, config.signal);
    const acquirer = new LeaseAcquirer(kv, connection, config, cancellation.signal);
    try {
      return await acquirer.acquire();
    } catch (error) {
      // Clean up in the background, so that the caller gets the error at once.
      connection.pending.track(() => acquirer.releaseIfAcquired()).catch(() => undefined);
      // If the connection is closing, throw that error instead.
      connection.checkOpen();
      if (cancellation.signal.aborted) throw createCancelledError(config);
      throw error;
    } finally {
      cancellation.release();
    }
  });
}

/** The state of one call to {@link acquireLease}. */
class LeaseAcquirer {
  /** The record that this caller writes to become the holder. */
  readonly #record: LeaseRecord;
  /** Reads the current holder's record, and tracks when that holder's lease expires. */
  readonly #observer: LeaseObserver;
  readonly #startMs: number;
  /**
   * The id of the last compare-and-set that may have acquired the lease, although the caller got no
   * `Lease` from it. `releaseIfAcquired` undoes that request.
   */
  #unknownRequestId: string | undefined;
  /** The place in the replica's queue. Undefined until this caller has to wait. */
  #queuePlace: QueuePlace | undefined;
  /** The turn that the last wait in the queue ended with, if any. */
  #turn: LockTurn | undefined;

  constructor(
    private readonly kv: LeaseKv,
    private readonly connection: Connection,
    private readonly config: LeaseConfig,
    private readonly cancellation: AbortSignal,
  ) {
    const { key, ttlMs, value } = config;
    this.#record = { holder: connection.randomId(), ttlMs, value };
    this.#observer = new LeaseObserver(kv, connection, key);
    this.#startMs = connection.nowMs();
  }

  /**
   * Waits for a local permit, and then acquires the lease. Each waiter in the replica's queue keeps
   * a call open and starts with a failed Paxos round, so a large number of them would slow down the
   * holder. Most of a connection's waiters therefore wait locally.
   */
  async acquire(): Promise<Lease> {
    const { connection } = this;
    const { label, waitMs } = this.config;
    // A caller that will not wait, such as `tryLock`, needs no permit.
    if (waitMs === 0) return this.#retryUntilAcquired();
    const permit = new Permit(this.#startMs, this.#startMs + waitMs);
    const windowKey = toLatin1(this.#storedKey);
    // This grants the permit, or sets it to 'waiting'.
    getLockWindows(connection).enter(windowKey, permit, this.#startMs);
    try {
      if (permit.state === 'waiting') {
        // Creating the place fixes this caller's arrival time for the replica's queue, so that
        // later waiters of other connections do not overtake it. It sends no request.
        this.#queuePlace = new QueuePlace(connection, this.#storedKey);
        await connection.waitForPermit(permit, permit.deadlineMs, this.cancellation);
      }
      // 'outside' means that the window refused the permit to shed load. A permit that is still
      // 'waiting' has timed out or been canceled, which `#retryUntilAcquired` deals with.
      if (permit.state === 'outside') {
        const message = `The ${label} has too many waiters: they arrive faster than they can acquire it.`;
        throw new LeaseHeldError('TIMED_OUT', message, { advice: WAIT_ADVICE });
      }
      return await this.#retryUntilAcquired();
    } finally {
      getLockWindows(connection).leave(windowKey, permit, connection.nowMs());
    }
  }

  async #retryUntilAcquired(): Promise<Lease> {
    const { key, pausesAfterRelease } = this.config;
    const { connection } = this;
    const fairness = getLeaseFairness(connection);
    await this.#pause(pausesAfterRelease ? fairness.reacquireDelayMs(key, this.#startMs) : 0);
    // Queue before the first try if it could overtake other waiters: this caller had to wait for
    // its permit, or this connection has just released the lease and others may want it.
    const hasWaitedForPermit = this.#queuePlace !== undefined;
    const mustYield = hasWaitedForPermit || fairness.mustQueue(key, connection.nowMs());
    // The first try assumes that the lease is free. Later tries read first, because even a failed
    // compare-and-set costs the replicas a write.
    let state: State = mustYield ? { kind: 'yield' } : TRY_ABSENT;
    const backOff = (error: unknown): State => backOffOrThrow(error, connection);
    for (;;) {
      switch (state.kind) {
        case 'yield':
          state = (await this.#waitForTurn(/* pollMs */ 0)) ?? TRY_ABSENT;
          break;
        case 'read':
          state = await this.#read().catch(backOff);
          break;
        case 'try':
          state = await this.#tryAcquire(state.expect, state.wasLate).catch(backOff);
          break;
        case 'queue':
          if (this.#remainingWaitMs <= 0) throw this.#timeoutError(undefined);
          state = (await this.#waitForTurn(connection.jitterMs(LEASE_POLL_MS))) ?? { kind: 'read' };
          break;
        case 'back-off':
          if (this.#remainingWaitMs <= 0) throw this.#timeoutError(state.failure);
          await this.#pause(connection.jitterMs(LEASE_POLL_MS));
          state = { kind: 'read' };
          break;
        case 'acquired':
          return state.lease;
      }
    }
  }

  async #read(): Promise<State> {
    const { minRequestMs = MIN_READ_TIMEOUT_MS } = this.config;
    return this.#tryOrQueue(await this.#observer.read(this.#buildRequestOptions(minRequestMs)));
  }

  /**
   * Waits for a turn in the replica's queue. Returns undefined if none was granted. If no replica
   * offers a queue, this only pauses for up to `pollMs`.
   */
  async #waitForTurn(pollMs: number): Promise<State | undefined> {
    this.#queuePlace ??= new QueuePlace(this.connection, this.#storedKey);
    // Infinity until a holder has been seen.
    const expiresInMs = this.#observer.expiresAtMs - this.connection.nowMs();
    const maxMs = Math.min(this.#remainingWaitMs, expiresInMs, MAX_QUEUE_WAIT_MS);
    const turn = await this.#queuePlace.waitForTurn(maxMs, this.cancellation);
    // A pause of 0 only checks for cancellation.
    await this.#pause(turn === 'no queue' ? Math.min(pollMs, Math.ceil(expiresInMs)) : 0);
    this.#turn = turn === 'no queue' ? undefined : turn;
    if (this.#turn === undefined) return undefined;
    return this.#turn.isHandedOver
      ? { kind: 'try', expect: { value: HANDOVER_RECORD } }
      : TRY_ABSENT;
  }

  /**
   * Releases the lease if a request acquired it but the caller never received it. Otherwise other
   * clients would have to wait for its full TTL. Resolving the request's outcome first ensures that
   * the request cannot acquire the lease later.
   */
  async releaseIfAcquired(): Promise<void> {
    if (this.#unknownRequestId === undefined) return;
    const { key } = this.config;
    await this.kv.outcome(this.#unknownRequestId);
    const found = await this.kv.getEntry(key, { consistency: 'LINEARIZABLE' });
    if (found === undefined || !this.#isOwn(found)) return;
    await this.kv.cas(key, { expect: { version: found.version } }, DELETE);
  }

  async #tryAcquire(expect: Expect<LeaseRecord>, wasLate = false): Promise<State> {
    const { key, ttlMs, minRequestMs = 0 } = this.config;
    const minMs = Math.max(minRequestMs, MIN_ACQUIRE_TIMEOUT_MS);
    const sent = readSendTime(this.connection);
    const options = {
      ...this.#buildRequestOptions(minMs),
      ...storageTtlOf(this.#record, this.connection.isClockShared),
      expect,
    };
    const result = await this.kv.cas(key, options, this.#record).catch((error: unknown) => {
      if (error instanceof KvError)
        this.#unknownRequestId = error.requestId ?? this.#unknownRequestId;
      throw error;
    });
    if (!result.swapped) {
      const next = this.#tryOrQueue(result.found);
      if (next.kind === 'try') return { ...next, wasLate };
      this.#unknownRequestId = undefined;
      return next;
    }
    const responseMs = this.connection.sleepClock.nowMs() - sent.sentAtSleepClockMs;
    if (responseMs < ttlMs * MAX_RESPONSE_TTL_FRACTION) {
      const { connection, config } = this;
      const kv = forLease(this.kv);
      const acquisition = { ...sent, turn: this.#turn };
      const lease = new Lease(kv, connection, config, this.#record, result.version, acquisition);
      return { kind: 'acquired', lease };
    }
    // The response arrived so late that little of the TTL remains. Write the record again.
    this.#unknownRequestId = result.requestId;
    if (wasLate && this.#remainingWaitMs <= 0)
      throw new KvError('TIMED_OUT', TOO_SLOW_MESSAGE, { advice: TOO_SLOW_ADVICE });
    return { kind: 'try', expect: { version: result.version }, wasLate: true };
  }

  #tryOrQueue(found: Entry<LeaseRecord> | undefined): State {
    if (found === undefined) return TRY_ABSENT;
    // A handover record reserves a released lease for a queued waiter. A caller that has not queued
    // yet must join the queue, unless it has no time left to wait. Other callers may take the
    // lease: the record's TTL is 0, so it counts as expired below.
    const canQueue = this.#queuePlace === undefined && this.#remainingWaitMs > MIN_READ_TIMEOUT_MS;
    if (canQueue && found.value.holder === HANDOVER_RECORD.holder) return { kind: 'queue' };
    // If the record is this caller's own, an earlier request succeeded although it appeared to
    // fail. Write it again, so that the start of its TTL is known.
    const isAvailable = this.#isOwn(found) || this.#observer.observeAndTestExpiry(found);
    return isAvailable ? { kind: 'try', expect: { version: found.version } } : { kind: 'queue' };
  }

  #isOwn(found: Entry<LeaseRecord>): boolean {
    return found.value.holder === this.#record.holder;
  }

  get #storedKey(): Uint8Array {
    return viewOf(this.kv).storedKey(this.config.key);
  }

  get #remainingWaitMs(): number {
    return this.#startMs + this.config.waitMs - this.connection.nowMs();
  }

  /**
   * Returns the options for one request. Its timeout is the remaining wait, but at least
   * `minTimeoutMs`. The timeout is capped at the part of the TTL for which a holder may rely on the
   * lease.
   */
  #buildRequestOptions(minTimeoutMs: number): {
    readonly signal: AbortSignal;
    readonly timeoutMs: number;
  } {
    const maxMs = Math.min(this.config.ttlMs * HOLD_TTL_FRACTION, MAX_TIMEOUT_MS);
    return {
      signal: this.cancellation,
      timeoutMs: Math.min(Math.max(this.#remainingWaitMs, minTimeoutMs), maxMs),
    };
  }

  async #pause(delayMs: number): Promise<void> {
    const pauseMs = Math.min(delayMs, this.#remainingWaitMs);
    if (pauseMs > 0) await this.connection.pause(pauseMs, this.cancellation);
    if (this.cancellation.aborted) throw createCancelledError(this.config);
  }

  #timeoutError(failure: KvError | undefined): KvError {
    const { label, waitMs } = this.config;
    const waitedMs = Math.round(this.connection.nowMs() - this.#startMs);
    if (failure === undefined) {
      const held = waitMs === 0 ? 'is held by others' : `was held by others for ${waitedMs} ms`;
      return new LeaseHeldError('TIMED_OUT', `The ${label} ${held}.`, { advice: WAIT_ADVICE });
    }
    const message = `The ${label} could not be acquired within ${waitedMs} ms: ${failure.message}`;
    return new KvError(failure.code, message, { advice: failure.advice, cause: failure });
  }
}

function backOffOrThrow(error: unknown, { map }: Connection): State {
  if (!(error instanceof KvError)) throw error;
  // Two errors that are not `retryable` are retried too: `kvctl dev` was restarted, or the key
  // no longer remembers the request's outcome. That is safe, because the next try first reads who
  // holds the lease.
  const hasMoved = error.code === 'WRONG_CLUSTER' && map.welcome?.development === true;
  if (!error.retryable && !isEvictedRequest(error) && !hasMoved) throw error;
  return { kind: 'back-off', failure: error };
}

function createCancelledError({ label, signal }: LeaseConfig): KvError {
  const cause: unknown = signal?.reason;
  return new KvError('CANCELLED', `The caller gave up waiting for the ${label}.`, { cause });
}
