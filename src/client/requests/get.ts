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
 * Reads one key. The result is undefined if the key is absent, deleted or expired. The coordinator
 * decides by its own clock what has expired, and answers with a tombstone. The SDK must not decide
 * again, since its clock may differ.
 *
 * A get is sent at once, also while earlier writes of its key are open. Its answer is held until
 * those have ended, and is replaced if it is older than one of them.
 */
export class Get<R> extends ClientOperation<R | undefined> implements Follower {
  /** Set while earlier writes are open. */
  #place: Place | undefined = undefined;
  #held: { readonly answer: NodeAnswer; readonly fields: RecordFields | undefined } | undefined =
    undefined;
  /** The newest of the writes that were open when the get began. */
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

  /** ONE and the local levels are chosen to get an answer while other replicas cannot be reached. */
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

  /** Repeats with every sweep. In the last sweep before its deadline, the get passes all writes. */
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
   * Reads again with `minVersion`. The replicas that have that write may be out of reach, so this gets
   * only a short time. After it, a level that prefers an answer returns the first one. Any other reads
   * once more: its first answer may also have missed a write that a majority has.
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

  /** Makes another request, whose result is that of this one. */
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
