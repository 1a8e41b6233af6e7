import type { ErrorCode, KvError, KvErrorDetails } from '../../core/errors.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import { isLocal } from '../../core/quorums/consistency.js';
import type { RecordFields } from '../../core/records/record.js';
import { compareVersions, encodeVersion, type Version } from '../../core/records/version.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../io/messages/link.js';
import type { Connection } from '../connection/connection.js';
import { REQUEST_HOLD_MS, REQUEST_TICK_MS } from '../connection/tuning.js';
import type { WriteFollower, CallListEntry, CompletedWrite } from './ordering/key-order.js';
import { ClientOperation, type ResultSink } from './operation.js';
import { recordFromOwnWrite } from './ordering/own-writes.js';
import { isOrdered, type RequestPlan } from './request-plan.js';
import type { RecordReader } from './requests.js';
import { isWriteLost, buildStaleError } from './stale-reads.js';

/**
 * The request behind `kv.get`. The result is undefined if the key is absent, deleted or expired.
 * The coordinator decides by its own clock what has expired, and responds with a tombstone. The SDK
 * must not decide again, because its clock may differ.
 *
 * For read-your-writes, a get is sent at once, but its response is held until the connection's
 * earlier writes of the key have ended.
 */
export class ClientGet<R> extends ClientOperation<R | undefined> implements WriteFollower {
  /**
   * This get's entry in the connection's ordered list of calls for its key. Set only while it waits
   * for earlier writes.
   */
  #orderEntry: CallListEntry | undefined = undefined;
  /** A response that arrived before the earlier writes ended. */
  #heldResponse:
    { readonly response: NodeResponse; readonly fields: RecordFields | undefined } | undefined =
    undefined;
  /** The newest successful write among those that were unfinished when the get started. */
  #newestWrite: CompletedWrite | undefined = undefined;
  /** The result must have this version or a higher one. */
  #requiredVersion: Version | undefined = undefined;

  constructor(
    connection: Connection,
    key: Uint8Array,
    plan: RequestPlan,
    private readonly reader: RecordReader<R>,
    sink: ResultSink<R | undefined>,
    index: number,
  ) {
    super(connection, 'get', key, plan, sink, index);
  }

  /**
   * Whether the level is ONE or zone-local. Applications choose those to get a result while other
   * replicas are unreachable, so such a get does not wait for writes that cannot reach their
   * replicas.
   */
  get #prefersAvailability(): boolean {
    return this.plan.level === 'ONE' || isLocal(this.plan.level);
  }

  /** Notes which writes the result must reflect. Returns true, because a get is sent at once. */
  override joinKeyOrder(): boolean {
    if (!isOrdered(this.plan)) return true;
    const { order, recentWrites } = this.shared;
    // Unless both use a majority, a read can miss a write that was already acknowledged. If this
    // connection made that write, the response must be at least as new.
    this.#requiredVersion = recentWrites.findMissableVersion(
      this.keyHash,
      this.plan.level,
      this.connection,
    );
    // Calls from separate callers, as in the HTTP gateway, do not wait for each other.
    if (this.plan.isIndependent) return true;
    // If the key has unfinished writes, this returns an entry, and `onWritesEnded` is called later.
    this.#orderEntry = order.follow(this.key, this.keyHash, this);
    return true;
  }

  /**
   * Called when the key's earlier writes have ended. Delivers the held response, if there is one.
   */
  onWritesEnded(newest: CompletedWrite | undefined): void {
    if (this.hasEnded) return;
    this.#orderEntry = undefined;
    const version = newest?.written.version;
    const meetsRequiredVersion =
      version !== undefined &&
      (this.#requiredVersion === undefined || compareVersions(version, this.#requiredVersion) >= 0);
    if (meetsRequiredVersion) {
      this.#newestWrite = newest;
      this.#requiredVersion = version;
    }
    if (this.#heldResponse !== undefined)
      super.finish(this.#heldResponse.response, this.#heldResponse.fields);
  }

  /**
   * Handles the request's timer. With a held response, the get is only waiting for earlier writes.
   */
  override wake(nowMs: number): void {
    if (this.#heldResponse === undefined) super.wake(nowMs);
    else if (this.#prefersAvailability) this.#passWritesWaitingForReplicas(nowMs);
    else this.timeOutBehindWrite();
  }

  /**
   * STALE means that no responding replica has `minVersion`. A retry may reach one that does. But
   * if the receipt shows that the write is lost on all replicas, retrying is useless.
   */
  protected override isRetryable(code: ErrorCode): boolean {
    if (code !== 'STALE') return super.isRetryable(code);
    return !isWriteLost(this.connection, this.plan, this.lastError.receipt);
  }

  protected override createError(
    code: ErrorCode,
    message: string,
    details: KvErrorDetails,
  ): KvError {
    if (code !== 'STALE') return super.createError(code, message, details);
    return buildStaleError(this.connection, this.plan, message, details);
  }

  protected override finish(response: NodeResponse, fields: RecordFields | undefined): void {
    if (this.#orderEntry === undefined) return super.finish(response, fields);
    const nowMs = this.connection.nowMs();
    this.#heldResponse = { response, fields };
    // Hold the response: cancel any other attempts, free the permit from the connection's request
    // window, and time out at the deadline if the earlier writes have not ended by then.
    this.shared.window.wakeAt(this, this.deadlineMs);
    this.endAttempts('succeeded');
    this.shared.window.releasePermit(this, nowMs);
    if (this.#prefersAvailability) this.#passWritesWaitingForReplicas(nowMs);
  }

  /**
   * Stops waiting for the earlier writes if none of them can reach its replicas, or if the deadline
   * is less than one timer tick away. Otherwise checks again at the next tick.
   */
  #passWritesWaitingForReplicas(nowMs: number): void {
    const isLastTick = nowMs + REQUEST_TICK_MS >= this.deadlineMs;
    this.#orderEntry?.list.passWritesWaitingForReplicas(this.#orderEntry, isLastTick);
    // Any time in the near future means the timer's next tick.
    if (!this.hasEnded) this.shared.window.wakeAt(this, nowMs + 1);
  }

  protected override succeed(response: NodeResponse, fields: RecordFields | undefined): void {
    const requiredVersion = this.#requiredVersion;
    if (requiredVersion === undefined) return this.#deliver(response, fields);
    // `changed` is the version of the value's last change, if that differs from the record's.
    const isNewEnough =
      fields && compareVersions(fields.changed ?? fields.version, requiredVersion) >= 0;
    if (isNewEnough) return this.#deliver(response, fields);
    // The response is too old. Use the connection's own write as the result if possible, and
    // otherwise read again.
    const writtenRecord =
      this.#newestWrite &&
      recordFromOwnWrite(this.#newestWrite, this.plan, this.connection.wallMs());
    if (writtenRecord === undefined)
      this.#reread(requiredVersion, () => this.#deliver(response, fields));
    else this.#deliver(SUCCESS_RESPONSE, writtenRecord);
  }

  /**
   * Reads again with `minVersion`. The timeout is short, because the replicas that have the
   * required write may be unreachable. If the second read fails:
   *
   * - A get that prefers availability returns its first response.
   * - Any other get reads a third time, without the required version. It cannot return its first
   *   response, which may have missed not only the required write but also one that a majority has.
   */
  #reread(requiredVersion: Version, returnFirstResponse: () => void): void {
    const { connection, plan } = this;
    const remainingMs = () => this.deadlineMs - connection.nowMs();
    const maxWaitMs = this.#prefersAvailability ? REQUEST_HOLD_MS : LONG_SILENCE_MS;
    this.#startFollowUpGet(
      Math.min(remainingMs() / 2, maxWaitMs),
      encodeVersion(requiredVersion),
      (error) => {
        if (error.code === 'CANCELLED' || error.code === 'INVALID_ARGUMENT')
          return this.fail(error);
        // Later gets of this key should not wait for the same unreachable write.
        this.shared.recentWrites.forget(this.keyHash);
        if (this.#prefersAvailability) returnFirstResponse();
        else this.#startFollowUpGet(remainingMs(), plan.minVersion, (last) => this.fail(last));
      },
    );
  }

  /** Starts another get, whose result becomes the result of this one. */
  #startFollowUpGet(
    timeoutMs: number,
    minVersion: Uint8Array,
    onFailed: (error: KvError) => void,
  ): void {
    const { connection, key, plan, reader } = this;
    const rereadPlan: RequestPlan = {
      ...plan,
      timeoutMs: Math.max(timeoutMs, 1),
      callTimeoutMs: plan.callTimeoutMs ?? plan.timeoutMs,
      minVersion,
      minIsChange: minVersion.length > 0,
      skipsKeyOrder: true,
      // The get has had its turn. Behind a backlog, it would time out and miss the write.
      goesFirst: true,
    };
    const sink: ResultSink<R | undefined> = {
      onSuccess: (_, result) => this.done(result),
      onFailure: (_, error) => onFailed(error),
    };
    new ClientGet(connection, key, rereadPlan, reader, sink, /* index */ 0).submit();
  }

  /** Decodes the record and passes the result to the caller. */
  #deliver(response: NodeResponse, fields: RecordFields | undefined): void {
    let result: R | undefined;
    if (fields !== undefined) {
      // Advance the connection's clock, so that its later writes get higher versions than this
      // record.
      this.connection.observe(fields.version);
      this.reader.onRecord?.(fields);
      if (!fields.tombstone) {
        try {
          result = this.reader.read(this.key, fields, response.receipt, response.lockAgeMs);
        } catch (error) {
          return this.fail(error as KvError);
        }
      }
    }
    this.done(result);
  }
}
