// Acquires a lock or leadership. Both are a lease: one key that names its holder.
//
// 1. `acquire` waits for a permit from a local semaphore, so that only a few callers of one
//    connection compete for a key at a time.
// 2. `#tryAcquire` writes the holder's record with a compare-and-set.
// 3. If the lease is held, `#waitForTurn` joins the queue of waiters that one replica keeps. When
//    the lease is released, the replica grants the first waiter a *turn*: a signal to try now.
// 4. `#retryUntilAcquired` goes back to step 2 on a turn, or when the lease expires. It polls if no
//    replica offers a queue.
//
// A lease expires when its record has not changed for a full TTL. `LeaseObserver` measures that on
// monotonic clocks. The key's own, much longer TTL only removes abandoned records.

import { toLatin1 } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import type { LockTurn } from '../../../core/watch/lock-ticket.js';
import type { Entry } from '../../api/types/options.js';
import { viewOf } from '../../keys/view.js';
import { HOLD_TTL_FRACTION, isEvictedRequest, Lease, type LeaseConfig } from './lease.js';
import { QueuePlace } from './queue-place.js';
import { storageTtlOf, HANDOVER_RECORD, type LeaseKv, type LeaseRecord } from './lease-record.js';
import { LEASE_POLL_MS, getLeaseFairness } from './lease-fairness.js';
import { LeaseObserver } from './lease-observer.js';
import type { Expect } from '../../api/types/linearizable.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import { Permit, KeyWindows } from '../../../core/load/window.js';
import { CombinedSignal } from '../../connection/signals.js';

/**
 * The limit on a connection's waiters in the cluster's queue for one lock. Each costs the lock's
 * holder a Paxos round.
 */
const LOCK_WINDOW = { calls: 4, bytes: Infinity };
const getSemaphores = perConnection(() => new KeyWindows<string>(LOCK_WINDOW));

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
  // `track` makes the connection's `close` wait for the task.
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
    const { key, label, waitMs } = this.config;
    // A caller that will not wait, such as `tryLock`, needs no permit.
    if (waitMs === 0) return this.#retryUntilAcquired();
    const permit = new Permit(this.#startMs, this.#startMs + waitMs);
    const semaphoreKey = toLatin1(viewOf(this.kv).storedKey(key));
    // This grants the permit, or sets it to 'waiting'.
    getSemaphores(connection).enter(semaphoreKey, permit, this.#startMs);
    try {
      if (permit.state === 'waiting') {
        // Creating the place fixes this caller's arrival time for the replica's queue, so that
        // later waiters of other connections do not overtake it. It sends no request.
        this.#queuePlace = new QueuePlace(connection, viewOf(this.kv).storedKey(key));
        await connection.waitForPermit(permit, permit.deadlineMs, this.cancellation);
      }
      // 'outside' means that the semaphore refused the permit to shed load. A permit that is still
      // 'waiting' has timed out or been canceled, which `#retryUntilAcquired` deals with.
      if (permit.state === 'outside') {
        const message = `The ${label} has too many waiters: they arrive faster than they can acquire it.`;
        throw new LeaseHeldError('TIMED_OUT', message, { advice: WAIT_ADVICE });
      }
      return await this.#retryUntilAcquired();
    } finally {
      getSemaphores(connection).leave(semaphoreKey, permit, connection.nowMs());
    }
  }

  async #retryUntilAcquired(): Promise<Lease> {
    const { key, maxStreakMs, minRequestMs = MIN_READ_TIMEOUT_MS } = this.config;
    const leaseUsage = getLeaseFairness(this.connection);
    // If this connection has kept reacquiring the lease for `maxStreakMs`, pause, so that other
    // clients get a chance.
    await this.#pause(leaseUsage.reacquireDelayMs(key, maxStreakMs, this.#startMs));
    // `expect` is the condition of the next compare-and-set. Undefined means "read the key first".
    // The first try assumes that the lease is free. Later tries read first, because even a failed
    // compare-and-set costs the replicas a write.
    let expect: Expect<LeaseRecord> | undefined = 'absent';
    // Queue before the first try if it could overtake other waiters: this caller had to wait for
    // its permit, or this connection has just released the lease and others may want it.
    const hasWaitedForPermit = this.#queuePlace !== undefined;
    if (hasWaitedForPermit || leaseUsage.mustQueue(key, this.connection.nowMs()))
      expect = (await this.#waitForTurn(0)) ?? expect;
    for (;;) {
      let failure: KvError | undefined;
      try {
        if (expect === undefined) {
          const found = await this.#observer.read(this.#buildRequestOptions(minRequestMs));
          expect = this.#chooseExpectation(found);
        }
        // If `expect` is still undefined, the lease is not available to this caller.
        if (expect !== undefined) {
          const lease = await this.#tryAcquire(expect);
          if (lease !== undefined) return lease;
        }
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        // Two errors that are not `retryable` are retried too: the cluster was replaced, or the key
        // no longer remembers the request's outcome. That is safe, because the next try first reads
        // who holds the lease.
        if (!error.retryable && !isEvictedRequest(error) && error.code !== 'WRONG_CLUSTER')
          throw error;
        // Try again until the wait is over, as if others held the lease.
        failure = error;
      }
      expect = undefined;
      if (this.#remainingWaitMs <= 0) throw this.#timeoutError(failure);
      const pollMs = this.connection.jitterMs(LEASE_POLL_MS);
      if (failure === undefined) expect = await this.#waitForTurn(pollMs);
      else await this.#pause(pollMs);
    }
  }

  /**
   * Waits for a turn in the replica's queue. Returns the condition for the next compare-and-set:
   *
   * - `HANDOVER_RECORD`, if the last holder left that placeholder for the next waiter.
   * - 'absent', after any other turn.
   * - Undefined, if no turn was granted. The caller must then read the key.
   *
   * If no replica offers a queue, this only pauses for up to `pollMs`.
   */
  async #waitForTurn(pollMs: number): Promise<Expect<LeaseRecord> | undefined> {
    this.#queuePlace ??= new QueuePlace(
      this.connection,
      viewOf(this.kv).storedKey(this.config.key),
    );
    // Infinity until a holder has been seen.
    const expiresInMs = this.#observer.expiresAtMs - this.connection.nowMs();
    const maxMs = Math.min(this.#remainingWaitMs, expiresInMs, MAX_QUEUE_WAIT_MS);
    const turn = await this.#queuePlace.waitForTurn(maxMs, this.cancellation);
    // A pause of 0 only checks for cancellation.
    await this.#pause(turn === 'no queue' ? Math.min(pollMs, Math.ceil(expiresInMs)) : 0);
    this.#turn = turn === 'no queue' ? undefined : turn;
    if (this.#turn === undefined) return undefined;
    return this.#turn.isHandedOver ? { value: HANDOVER_RECORD } : 'absent';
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
    await this.kv.cas(key, { expect: { version: found.version } }, undefined);
  }

  /**
   * Tries to acquire the lease with compare-and-set. Returns undefined if another client holds it.
   */
  async #tryAcquire(firstExpect: Expect<LeaseRecord>): Promise<Lease | undefined> {
    const { key, ttlMs, minRequestMs = 0 } = this.config;
    const minMs = Math.max(minRequestMs, MIN_ACQUIRE_TIMEOUT_MS);
    let expect: Expect<LeaseRecord> | undefined = firstExpect;
    // Whether an earlier write of this loop succeeded, but its response was too late to be used.
    let wasLate = false;
    while (expect !== undefined) {
      const sentAtMs = this.connection.nowMs();
      // Unlike `nowMs`, the sleep clock keeps running while the machine is suspended.
      const sentAtSleepClockMs = this.connection.sleepClock.nowMs();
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
        expect = this.#chooseExpectation(result.found);
        continue;
      }
      const responseMs = this.connection.sleepClock.nowMs() - sentAtSleepClockMs;
      if (responseMs < ttlMs * MAX_RESPONSE_TTL_FRACTION) {
        const { version } = result;
        const acquisition = { sentAtMs, sentAtSleepClockMs, turn: this.#turn };
        return new Lease(this.kv, this.connection, this.config, this.#record, version, acquisition);
      }
      // The response arrived so late that little of the TTL remains. Write the record again.
      this.#unknownRequestId = result.requestId;
      if (wasLate && this.#remainingWaitMs <= 0)
        throw new KvError('TIMED_OUT', TOO_SLOW_MESSAGE, { advice: TOO_SLOW_ADVICE });
      wasLate = true;
      expect = { version: result.version };
    }
    this.#unknownRequestId = undefined;
    return undefined;
  }

  /**
   * Returns what a compare-and-set must expect to acquire the lease, or undefined if the caller
   * must wait.
   */
  #chooseExpectation(found: Entry<LeaseRecord> | undefined): Expect<LeaseRecord> | undefined {
    if (found === undefined) return 'absent';
    // A handover record reserves a released lease for a queued waiter. A caller that has not queued
    // yet must join the queue, unless it has no time left to wait. Other callers may take the
    // lease: the record's TTL is 0, so it counts as expired below.
    const canQueue = this.#queuePlace === undefined && this.#remainingWaitMs > MIN_READ_TIMEOUT_MS;
    if (canQueue && found.value.holder === HANDOVER_RECORD.holder) return undefined;
    // If the record is this caller's own, an earlier request succeeded although it appeared to
    // fail. Write it again, so that the start of its TTL is known.
    if (this.#isOwn(found)) return { version: found.version };
    const hasExpired = this.#observer.observeAndTestExpiry(found);
    return hasExpired ? { version: found.version } : undefined;
  }

  #isOwn(found: Entry<LeaseRecord>): boolean {
    return found.value.holder === this.#record.holder;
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

function createCancelledError({ label, signal }: LeaseConfig): KvError {
  const cause: unknown = signal?.reason;
  return new KvError('CANCELLED', `The caller gave up waiting for the ${label}.`, { cause });
}
