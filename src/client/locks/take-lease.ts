// Acquires a lock or leadership. Both are a lease: one key that names its holder.
//
// 1. Wait for a local permit, which limits how many callers of this connection compete for the key.
// 2. Try to write the holder's record with a compare-and-set.
// 3. If the lease is held, wait in a replica's queue of waiters until it grants a turn or the lease
//    expires, and go back to step 2. Poll if no queue is available.

import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../core/limits.js';
import type { Turn } from '../../core/watch/lock-ticket.js';
import type { Entry } from '../options.js';
import { HOLD_SHARE, isForgotten, Lease, type LeaseTerms } from './lease.js';
import { QueuePlace } from './lease-queue.js';
import { lifetimeOf, PASSED_ON, type LeaseKv, type LeaseRecord } from './lease-record.js';
import { LOOK_MS } from './lease-turns.js';
import { LeaseWatch } from './lease-watch.js';
import type { Expect } from '../linearizable.js';
import type { Connection } from '../connection.js';
import { Permit } from '../../core/load/window.js';
import { FirstOf } from '../requests/signals.js';

/** An acquired lease is used only if the response arrived within this fraction of its TTL. */
const IN_TIME_SHARE = 0.5;
/**
 * The minimum timeout of the compare-and-set, so that a short `waitMs` can still acquire a free
 * lease.
 */
const MIN_TAKE_MS = 500;
/** The minimum timeout for reading a lease that another client holds. */
const MIN_LOOK_MS = 50;
/**
 * The replica that keeps the queue may miss a release, so a waiter reads the key itself this often.
 */
const TRUST_QUEUE_MS = 10_000;

const WAIT_ADVICE = 'Wait for longer, or try again later.';
const TOO_SLOW = 'Responses take more than half of its time to live, so it needs a longer ttlMs.';

/**
 * Thrown if other clients hold or are queued for the lease for longer than the caller is willing to
 * wait.
 */
export class HeldByOthers extends KvError {}

/**
 * Waits until the lease is free or expired, and acquires it. Rejects with TIMED_OUT, with
 * CANCELLED, with UNAVAILABLE if the connection is closed, or with any error that retrying cannot
 * fix.
 */
export function takeLease(kv: LeaseKv, connection: Connection, terms: LeaseTerms): Promise<Lease> {
  connection.checkOpen();
  return connection.window.during(async () => {
    const leaving = new FirstOf(connection.leaving, terms.signal);
    const attempt = new Attempt(kv, connection, terms, leaving.signal);
    try {
      return await attempt.waitInLine();
    } catch (error) {
      connection.window.during(() => attempt.giveBack()).catch(() => undefined);
      connection.checkOpen();
      if (leaving.signal.aborted) throw cancelled(terms);
      throw error;
    } finally {
      leaving.release();
    }
  });
}

/** The state of one call to {@link acquireLease}. */
class Attempt {
  readonly #record: LeaseRecord;
  readonly #watch: LeaseWatch;
  readonly #startMs: number;
  /**
   * The id of the last request that may have acquired the lease without the caller receiving it.
   */
  #unknownRequestId: string | undefined;
  /** The place in the replica's queue. Undefined until this caller has to wait. */
  #place: QueuePlace | undefined;
  #turn: Turn | undefined;

  constructor(
    private readonly kv: LeaseKv,
    private readonly connection: Connection,
    private readonly terms: LeaseTerms,
    private readonly leaving: AbortSignal,
  ) {
    const { key, ttlMs, value } = terms;
    this.#record = { holder: connection.randomId(), ttlMs, value };
    this.#watch = new LeaseWatch(kv, connection, key);
    this.#startMs = connection.nowMs();
  }

  /**
   * Waits for a local permit, and then acquires the lease. Each waiter in the replica's queue keeps
   * a call open and starts with a failed Paxos round, so a large number of them would slow down the
   * holder. Most of a connection's waiters therefore wait locally.
   */
  async waitInLine(): Promise<Lease> {
    const { connection } = this;
    const { key, what, waitMs } = this.terms;
    if (waitMs === 0) return this.#wait();
    const permit = new Permit(this.#startMs, this.#startMs + waitMs);
    const line = latin1Of(this.kv.storedKey(key));
    connection.leaseLines.enter(line, permit, this.#startMs);
    try {
      if (permit.state === 'waiting') {
        // Take a queue ticket now, so that later waiters of other connections do not overtake this
        // one.
        this.#place = new QueuePlace(connection, this.kv.storedKey(key));
        await connection.waitFor(permit, permit.deadlineMs, this.leaving);
      }
      if (permit.state === 'outside') {
        const message = `The ${what} has too many waiters: more keep coming than get it.`;
        throw new HeldByOthers('TIMED_OUT', message, { advice: WAIT_ADVICE });
      }
      return await this.#wait();
    } finally {
      connection.leaseLines.leave(line, permit, connection.nowMs());
    }
  }

  async #wait(): Promise<Lease> {
    const { key, turnMs } = this.terms;
    const { leaseTurns } = this.connection;
    await this.#pause(leaseTurns.takePauseMs(key, turnMs, this.#startMs));
    // The lease is probably free, so start with a compare-and-set. Later tries read first, which is
    // cheaper: the key's deduplication table records even a failed compare-and-set.
    let expect: Expect<LeaseRecord> | undefined = 'absent';
    if (this.#place !== undefined || leaseTurns.mustQueue(key, this.connection.nowMs()))
      expect = (await this.#queue(0)) ?? expect;
    for (;;) {
      let failure: KvError | undefined;
      try {
        expect ??= this.#toTake(await this.#watch.look(this.#within(MIN_LOOK_MS)));
        const lease = expect === undefined ? undefined : await this.#take(expect);
        if (lease !== undefined) return lease;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        if (!error.retryable && !isForgotten(error) && error.code !== 'WRONG_CLUSTER') throw error;
        // Try again until the wait is over, as if others held the lease.
        failure = error;
      }
      expect = undefined;
      if (this.#leftMs <= 0) throw this.#timeoutError(failure);
      const pollMs = this.connection.spread(LOOK_MS);
      if (failure === undefined) expect = await this.#queue(pollMs);
      else await this.#pause(pollMs);
    }
  }

  /**
   * Waits for a turn in the replica's queue, and returns what the key probably holds at that point.
   * Returns undefined if no turn was granted and the caller should read the key. Without a queue,
   * that happens after `pollMs`.
   */
  async #queue(pollMs: number): Promise<Expect<LeaseRecord> | undefined> {
    this.#place ??= new QueuePlace(this.connection, this.kv.storedKey(this.terms.key));
    const overInMs = this.#watch.overAtMs - this.connection.nowMs();
    const mostMs = Math.min(this.#leftMs, overInMs, TRUST_QUEUE_MS);
    const turn = await this.#place.turn(mostMs, this.leaving);
    await this.#pause(turn === 'no queue' ? Math.min(pollMs, Math.ceil(overInMs)) : 0);
    this.#turn = turn === 'no queue' ? undefined : turn;
    if (this.#turn === undefined) return undefined;
    return this.#turn.isPassed ? { value: PASSED_ON } : 'absent';
  }

  /**
   * Releases the lease if a request acquired it but the caller never received it. Otherwise other
   * clients would have to wait for its full TTL. Resolving the request's outcome first ensures that
   * the request cannot acquire the lease later.
   */
  async giveBack(): Promise<void> {
    if (this.#unknownRequestId === undefined) return;
    const { key } = this.terms;
    await this.kv.outcome(this.#unknownRequestId);
    const found = await this.kv.getEntry(key, { consistency: 'LINEARIZABLE' });
    if (found === undefined || !this.#isOwn(found)) return;
    await this.kv.cas(key, { expect: { version: found.version } }, undefined);
  }

  /**
   * Tries to acquire the lease with compare-and-set. Returns undefined if another client holds it.
   */
  async #take(first: Expect<LeaseRecord>): Promise<Lease | undefined> {
    const { key, ttlMs, minRequestMs = 0 } = this.terms;
    const minMs = Math.max(minRequestMs, MIN_TAKE_MS);
    let expect: Expect<LeaseRecord> | undefined = first;
    let wasLate = false;
    while (expect !== undefined) {
      const sentAtMs = this.connection.nowMs();
      const confirmedAtMs = this.connection.sleepClock.nowMs();
      const options = { ...this.#within(minMs), ...lifetimeOf(this.#record), expect };
      const result = await this.kv.cas(key, options, this.#record).catch((error: unknown) => {
        if (error instanceof KvError)
          this.#unknownRequestId = error.requestId ?? this.#unknownRequestId;
        throw error;
      });
      if (!result.swapped) {
        expect = this.#toTake(result.found);
      } else if (this.connection.sleepClock.nowMs() - confirmedAtMs < ttlMs * IN_TIME_SHARE) {
        const { version } = result;
        const taking = { sentAtMs, confirmedAtMs, turn: this.#turn };
        return new Lease(this.kv, this.connection, this.terms, this.#record, version, taking);
      } else {
        // The response arrived so late that little of the TTL remains. Write the record again.
        this.#unknownRequestId = result.requestId;
        if (wasLate && this.#leftMs <= 0) throw new KvError('TIMED_OUT', TOO_SLOW);
        wasLate = true;
        expect = { version: result.version };
      }
    }
    this.#unknownRequestId = undefined;
    return undefined;
  }

  /**
   * Returns what a compare-and-set must expect to acquire the lease, or undefined if the caller
   * must wait.
   */
  #toTake(found: Entry<LeaseRecord> | undefined): Expect<LeaseRecord> | undefined {
    if (found === undefined) return 'absent';
    // A handover record means that the lease was released to a queued waiter, so join the queue. A
    // caller that has no time to queue acquires the lease anyway.
    const canQueue = this.#place === undefined && this.#leftMs > MIN_LOOK_MS;
    if (canQueue && found.value.holder === PASSED_ON.holder) return undefined;
    // If the record is this caller's own, an earlier request succeeded although it appeared to
    // fail. Write it again, so that the start of its TTL is known.
    return this.#isOwn(found) || this.#watch.isOver(found) ? { version: found.version } : undefined;
  }

  #isOwn(found: Entry<LeaseRecord>): boolean {
    return found.value.holder === this.#record.holder;
  }

  get #leftMs(): number {
    return this.#startMs + this.terms.waitMs - this.connection.nowMs();
  }

  /**
   * Returns options that end a request with the wait, but no sooner than `minTimeoutMs`. The
   * timeout never exceeds the time for which the lease could be relied on.
   */
  #within(leastMs: number): { readonly signal: AbortSignal; readonly timeoutMs: number } {
    const mostMs = Math.min(this.terms.ttlMs * HOLD_SHARE, MAX_TIMEOUT_MS);
    return {
      signal: this.leaving,
      timeoutMs: Math.min(Math.max(this.#leftMs, leastMs), mostMs),
    };
  }

  async #pause(delayMs: number): Promise<void> {
    const pauseMs = Math.min(delayMs, this.#leftMs);
    if (pauseMs > 0) await this.connection.pause(pauseMs, this.leaving);
    if (this.leaving.aborted) throw cancelled(this.terms);
  }

  #timeoutError(failure: KvError | undefined): KvError {
    const { what, waitMs } = this.terms;
    const waitedMs = Math.round(this.connection.nowMs() - this.#startMs);
    if (failure === undefined) {
      const held = waitMs === 0 ? 'is held by others' : `was held by others for ${waitedMs} ms`;
      return new HeldByOthers('TIMED_OUT', `The ${what} ${held}.`, { advice: WAIT_ADVICE });
    }
    const message = `The ${what} could not be acquired within ${waitedMs} ms: ${failure.message}`;
    return new KvError(failure.code, message, { cause: failure });
  }
}

function cancelled({ what, signal }: LeaseTerms): KvError {
  const cause: unknown = signal?.reason;
  return new KvError('CANCELLED', `The caller gave up waiting for the ${what}.`, { cause });
}
