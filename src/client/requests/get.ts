import type { ErrorCode, KvError, KvErrorDetails } from '../../core/errors.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import { isLocal } from '../../core/quorums/consistency.js';
import type { RecordFields } from '../../core/records/record.js';
import { compareVersions, encodeVersion, type Version } from '../../core/records/version.js';
import { SUCCEEDED, type NodeAnswer } from '../../io/messages/link.js';
import type { Connection } from '../connection.js';
import { REQUEST_HOLD_MS, SWEEP_MS } from '../tuning.js';
import type { Follower, Place, Stored } from '../ordering/key-order.js';
import { ClientOperation, type Outlet } from './operation.js';
import { recordInPlaceOfAnswer } from './own-writes.js';
import { isOrdered, type Plan } from './request-options.js';
import type { Reader } from './requests.js';
import { isWriteLost, staleError } from './stale-reads.js';

/**
 * The request behind `kv.get`. The result is undefined if the key is absent, deleted or expired.
 * The coordinator decides by its own clock what has expired, and responds with a tombstone. The SDK
 * must not decide again, because its clock may differ.
 *
 * The base class handles retries. This class adds read-your-writes for the connection:
 *
 * 1. The get is sent immediately, even if earlier writes of its key are in flight.
 * 2. Its response is held until those writes have ended.
 * 3. If the response is older than the connection's latest write of the key, the get returns that
 *    write's record instead, or reads again with `minVersion` if the record cannot be used.
 */
export class Get<R> extends ClientOperation<R | undefined> implements Follower {
  /** This get's entry in its key's call order. Set only while it waits for earlier writes. */
  #place: Place | undefined = undefined;
  /** A response that arrived before the earlier writes ended. */
  #held: { readonly answer: NodeAnswer; readonly fields: RecordFields | undefined } | undefined =
    undefined;
  /** The newest successful write among those that were unfinished when the get started. */
  #newest: Stored | undefined = undefined;
  /** The result must have this version or a higher one. */
  #least: Version | undefined = undefined;

  constructor(
    connection: Connection,
    key: Uint8Array,
    plan: Plan,
    private readonly reader: Reader<R>,
    outlet: Outlet<R | undefined>,
    index: number,
  ) {
    super(connection, 'get', key, plan, outlet, index);
  }

  /**
   * Whether the level is ONE or zone-local. Applications choose those to get a result while other
   * replicas are unreachable, so such a get does not wait for writes that are stuck.
   */
  get #prefersAnswer(): boolean {
    return this.plan.level === 'ONE' || isLocal(this.plan.level);
  }

  override joinOrder(): boolean {
    if (!isOrdered(this.plan)) return true;
    const { order, recentWrites } = this.connection;
    this.#least = recentWrites.missableAt(this.keyHash, this.plan.level, this.connection);
    this.#place = order.follow(this.key, this.keyHash, this);
    return true;
  }

  onWritesEnded(newest: Stored | undefined): void {
    if (this.hasEnded) return;
    this.#place = undefined;
    const version = newest?.written.version;
    if (version && (this.#least === undefined || compareVersions(version, this.#least) >= 0)) {
      this.#newest = newest;
      this.#least = version;
    }
    if (this.#held !== undefined) super.finish(this.#held.answer, this.#held.fields);
  }

  override wake(nowMs: number): void {
    if (this.#held === undefined) super.wake(nowMs);
    else if (this.#prefersAnswer) this.#passStuckWrites(nowMs);
    else this.timeOutBehindWrite();
  }

  /**
   * STALE means that no responding replica has `minVersion`. It is retried unless that write is
   * lost.
   */
  protected override mayPass(code: ErrorCode): boolean {
    if (code !== 'STALE') return super.mayPass(code);
    return !isWriteLost(this.connection, this.plan, this.setback.receipt);
  }

  protected override errorOf(code: ErrorCode, message: string, details: KvErrorDetails): KvError {
    if (code !== 'STALE') return super.errorOf(code, message, details);
    return staleError(this.connection, this.plan, message, details);
  }

  protected override finish(answer: NodeAnswer, fields: RecordFields | undefined): void {
    if (this.#place === undefined) return super.finish(answer, fields);
    const nowMs = this.connection.nowMs();
    this.#held = { answer, fields };
    this.connection.window.wakeAt(this, this.deadlineMs);
    this.endAttempts('answered');
    this.connection.window.release(this, nowMs);
    if (this.#prefersAnswer) this.#passStuckWrites(nowMs);
  }

  /**
   * Stops waiting for the earlier writes if they are all stuck, or if the deadline is less than one
   * timer tick away. Otherwise checks again at the next tick.
   */
  #passStuckWrites(nowMs: number): void {
    this.#place?.line.passStuckWrites(this.#place, nowMs + SWEEP_MS >= this.deadlineMs);
    if (!this.hasEnded) this.connection.window.wakeAt(this, nowMs + 1);
  }

  protected override succeed(answer: NodeAnswer, fields: RecordFields | undefined): void {
    const least = this.#least;
    if (
      least === undefined ||
      (fields && compareVersions(fields.changed ?? fields.version, least) >= 0)
    )
      return this.#return(answer, fields);
    const own =
      this.#newest && recordInPlaceOfAnswer(this.#newest, this.plan, this.connection.wallMs());
    if (own === undefined) this.#askAgain(least, () => this.#return(answer, fields));
    else this.#return(SUCCEEDED, own);
  }

  /**
   * Reads again with `minVersion`, but with a short timeout, because the replicas that have that
   * write may be unreachable. If this fails, a get that prefers availability returns its first
   * response. Any other get reads once more without that requirement, because its first response
   * may also have missed a write that a majority has.
   */
  #askAgain(least: Version, returnFirstAnswer: () => void): void {
    const { connection, plan } = this;
    const leftMs = () => this.deadlineMs - connection.nowMs();
    const patienceMs = this.#prefersAnswer ? REQUEST_HOLD_MS : LONG_SILENCE_MS;
    this.#read(Math.min(leftMs() / 2, patienceMs), encodeVersion(least), (error) => {
      if (error.code === 'CANCELLED' || error.code === 'INVALID_ARGUMENT') return this.fail(error);
      connection.recentWrites.forget(this.keyHash);
      if (this.#prefersAnswer) returnFirstAnswer();
      else this.#read(leftMs(), plan.minVersion, (last) => this.fail(last));
    });
  }

  /** Starts another get, whose result becomes the result of this one. */
  #read(timeoutMs: number, minVersion: Uint8Array, onFailed: (error: KvError) => void): void {
    const { connection, key, plan, reader } = this;
    const again: Plan = {
      ...plan,
      timeoutMs: Math.max(timeoutMs, 1),
      wholeTimeoutMs: plan.wholeTimeoutMs ?? plan.timeoutMs,
      minVersion,
      hasHadItsTurn: true,
    };
    const outlet: Outlet<R | undefined> = {
      done: (_, result) => this.done(result),
      failed: (_, error) => onFailed(error),
    };
    connection.start(new Get(connection, key, again, reader, outlet, 0));
  }

  /** Decodes the record and passes the result to the caller. */
  #return(answer: NodeAnswer, fields: RecordFields | undefined): void {
    let result: R | undefined;
    if (fields !== undefined) {
      this.connection.observe(fields.version);
      this.reader.saw?.(fields);
      if (!fields.tombstone) {
        try {
          result = this.reader.read(this.key, fields, answer.receipt, answer.lockAgeMs);
        } catch (error) {
          return this.fail(error as KvError);
        }
      }
    }
    this.done(result);
  }
}
