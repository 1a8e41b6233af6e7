// The single-key write requests (put, delete, compare-and-set and counter addition), and the query
// behind `kv.outcome`. Their base class, `ClientOperation`, handles sending, retries and errors.
//
// The *call order* (`shared.order`) makes a connection's calls for one key take effect in the order
// in which they were made. It may hold a write back, or skip it in favor of a later one.

import { NO_BYTES } from '../../core/bytes.js';
import { unpackSum } from '../../core/paxos/addition.js';
import { invalidArgument, KvError, type ErrorCode } from '../../core/errors.js';
import { checkExpiry, expiryAfter } from '../../core/records/expiry.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import {
  decodeRecord,
  encodeRecord,
  expiryOf,
  hasExpiry,
  versionOf,
  type RecordFields,
} from '../../core/records/record.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { encodeVersion, readVersion, type Version } from '../../core/records/version.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../io/messages/link.js';
import { withLagLimit } from '../connection/clocks/stamp-lag.js';
import type { Entry, Written } from '../api/types/options.js';
import type { CasResult, RequestOutcome } from '../api/types/linearizable.js';
import { rethrowWithCallerStack } from './caller-stack.js';
import type { OrderedWrite, CallListEntry, WriteKind } from './ordering/key-order.js';
import { ClientOperation, type ResultSink } from './operation.js';
import { isOrdered, type RequestPlan } from './request-plan.js';
import type { Connection } from '../connection/connection.js';
import { parseRequestId } from '../../core/paxos/request-id.js';
import { toStoredKey } from '../api/stored-keys.js';
import { NEVER_MATCHES } from './expect.js';

/** Exposes the result of a single operation as a promise. */
export class PromisedResult<R> implements ResultSink<R> {
  readonly promise: Promise<R>;
  #resolve!: (result: R) => void;
  #reject!: (error: KvError) => void;

  constructor() {
    this.promise = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  onSuccess(_index: number, result: R): void {
    this.#resolve(result);
  }

  onFailure(_index: number, error: KvError, isAsync = false): void {
    // `isAsync` means that the SDK method has already returned, so the error's stack lacks the
    // caller. Capture the stack again, except for OVERLOADED errors, which come in large numbers
    // and must stay cheap.
    if (isAsync && error.code !== 'OVERLOADED')
      Promise.reject(error).catch(rethrowWithCallerStack).then(this.#resolve, this.#reject);
    else this.#reject(error);
  }
}

/** Turns a record into the result of a get, or throws KvError. All gets of a Kv share one. */
export interface RecordReader<R> {
  read(
    key: Uint8Array,
    fields: RecordFields,
    receipt: Receipt | undefined,
    lockAgeMs: number | undefined,
  ): R;
  /** Called with the record that a get has found, even if it is a tombstone. */
  onRecord?(fields: RecordFields): void;
}

/** The base class of all single-key writes. */
abstract class StampedWrite<R> extends ClientOperation<R> implements OrderedWrite {
  /**
   * How the call order treats the write. `stamped`: its version orders it. `linear`: it is
   * LINEARIZABLE, and waits for earlier writes. `conditional`: Paxos rounds order it.
   */
  abstract readonly writeKind: WriteKind;
  // These are set only by the constructor, because field initializers would cost each write an
  // extra function call.
  declare orderEntry: CallListEntry | undefined;
  declare private readonly isOrdered: boolean;

  constructor(
    connection: Connection,
    key: Uint8Array,
    value: Uint8Array | undefined,
    plan: RequestPlan,
    sink: ResultSink<R>,
    index: number,
  ) {
    // These steps may throw, so they come before `super` registers the operation with its signal.
    const version = plan.version ?? connection.stamp();
    const expiresAtMs = computeExpiry(plan, version);
    const baseFields = { version, tombstone: value === undefined, value: value ?? NO_BYTES };
    const record = encodeRecord(
      key,
      expiresAtMs === undefined ? baseFields : { ...baseFields, expiresAtMs },
    );
    super(connection, 'put', key, plan, sink, index);
    this.version = version;
    this.record = record;
    // With a time to live, nodes must reject an old version, which would make the value expire
    // early.
    this.options = withLagLimit(plan, plan.ttlMs);
    this.isOrdered = isOrdered(plan);
    this.orderEntry = undefined;
  }

  get belowLaterWrite(): Version | undefined {
    return this.orderEntry?.stampBeforeLaterWrites();
  }

  /** Whether `version` is final, so that an earlier write of the key can go just below it. */
  get hasFinalStamp(): boolean {
    // A version that a caller has supplied or seen may be old, and says nothing about call order.
    if (this.isVersionExposed) return false;
    // A node may have rejected the version, in which case the retry gets another one.
    if (!this.hasEnded)
      return !(this.phase === 'pausing' && this.lastError.code === 'CLOCK_DRIFT' && this.fresh);
    // An ended write counts only if it has taken effect, or may have (it is no longer `fresh`).
    return this.orderEntry?.written !== undefined || !this.fresh;
  }

  override joinKeyOrder(): boolean {
    if (this.plan.isIndependent && this.writeKind !== 'linear') return true;
    return !this.isOrdered || this.shared.order.addWrite(this);
  }

  /** Called by the call order when the earlier writes that held this one back have ended. */
  resume(): void {
    this.updateVersion('waited-for-key');
    this.shared.window.acquirePermit(this, this.connection.nowMs());
  }

  override wake(nowMs: number): void {
    if (this.orderEntry?.state === 'waiting') this.timeOutBehindWrite();
    else super.wake(nowMs);
  }

  /**
   * Ends the write with `result`. `written` is for the call order, and is undefined if the write
   * did not take effect at a version that later calls can rely on.
   */
  protected end(result: R, written: Written | undefined): void {
    if (this.isOrdered && written !== undefined)
      this.shared.recentWrites.add(this.keyHash, written.version, this.options.level);
    this.done(result);
    this.shared.order.endWrite(this, written, this.connection);
  }

  protected override fail(error: KvError): void {
    super.fail(error);
    this.leaveKeyOrder(error);
  }

  /** Unblocks the later calls on the key after a failure. */
  protected leaveKeyOrder(_error?: KvError): void {
    this.shared.order.endWrite(this, undefined, this.connection);
  }

  /**
   * Interprets the response to a LINEARIZABLE write. Returns the version at which it took effect,
   * undefined if its condition did not match, or an error.
   */
  protected parseLinearizableResult({
    result,
    version,
  }: NodeResponse): Version | undefined | KvError {
    if (result === RESULT_CODES.lost) return undefined;
    if (result === RESULT_CODES.applied && version !== undefined) return readVersion(version, 0);
    return result === RESULT_CODES.never
      ? new KvError(
          'REFUSED',
          'This write will never take effect, because its outcome was queried before it was applied.',
        )
      : new KvError('INCOMPATIBLE', 'The node did not report the outcome of the write.', {
          outcome: 'unknown',
          version: this.version,
          requestId: this.requestId,
        });
  }

  /** The optional fields that all write results share. */
  protected resultDetails({ receipt }: NodeResponse): Pick<Written, 'expiresAtMs' | 'receipt'> {
    const expiresAtMs = expiryOf(this.record);
    return {
      ...(expiresAtMs === undefined ? {} : { expiresAtMs }),
      ...(receipt === undefined ? {} : { receipt }),
    };
  }
}

/**
 * A put, or a delete if `value` is undefined. The constructor throws INVALID_ARGUMENT if the expiry
 * has already passed.
 */
export class ClientWrite extends StampedWrite<Written> {
  get writeKind(): WriteKind {
    if (!this.isLinearizable) return 'stamped';
    return this.isVersionExposed ? 'conditional' : 'linear';
  }

  /**
   * STALE means that the coordinator holds a newer version. The write is stamped again only once:
   * that puts it above whatever the coordinator held when the call began, and on a hot key there is
   * always a newer version.
   */
  protected override tryCorrect(code: ErrorCode): boolean {
    if (code !== 'STALE' || !this.options.mayRestamp) return false;
    this.options = { ...this.options, mayRestamp: false };
    this.updateVersion('outdated');
    return true;
  }

  /**
   * Called by the call order for a write that was never sent, because a later write of the key has
   * superseded it and taken effect. The write reports success at `version`.
   */
  completeAsOverwritten(version: Version, { requestId }: Written): void {
    this.cleanUp();
    this.#complete({
      version,
      requestId: requestId as string,
      ...this.resultDetails(SUCCESS_RESPONSE),
    });
  }

  /**
   * Of several queued LINEARIZABLE writes of a key, only the last is sent. For example, put A is
   * skipped in favor of put B, and B then fails with an unknown outcome. B may have taken effect,
   * so sending A now could overwrite B. Instead, B is resent with the same version for as long as
   * A's caller is waiting.
   */
  protected override leaveKeyOrder(error: KvError): void {
    const { connection, orderEntry } = this;
    const skippedWrites = () =>
      (orderEntry?.list.findSkippedWrites(orderEntry) ?? []) as ClientWrite[];
    if (error.outcome !== 'unknown' || skippedWrites().length === 0) return super.leaveKeyOrder();
    const giveUp = (finalError: KvError): void => {
      if (finalError.outcome === 'unknown')
        for (const write of skippedWrites()) write.#failWith(finalError);
      super.leaveKeyOrder();
    };
    const timeoutMs = skippedWrites().reduce((max, write) => Math.max(max, write.#remainingMs), 0);
    if (timeoutMs === 0 || error.code === 'WRONG_CLUSTER') return giveUp(error);
    const plan: RequestPlan = {
      ...(this.options as RequestPlan),
      version: this.version,
      timeoutMs,
      signal: undefined,
      skipsKeyOrder: true,
      onWaitingForReplicas: () => void (this.isWaitingForReplicas = true),
    };
    const sink: ResultSink<Written> = {
      onSuccess: (_, written) => this.shared.order.endWrite(this, written, connection),
      onFailure: (_, finalError) => giveUp(finalError),
    };
    const { tombstone, value } = decodeRecord(this.record) as RecordFields;
    try {
      new ClientWrite(
        connection,
        this.key,
        tombstone ? undefined : value,
        plan,
        sink,
        /* index */ 0,
      ).submit();
    } catch {
      // The `expiresAtMs` of the write has passed.
      giveUp(error);
    }
  }

  /** How much longer the caller of this write will wait. */
  get #remainingMs(): number {
    const isCancelled = this.plan.signal?.aborted === true;
    return isCancelled ? 0 : this.deadlineMs - this.connection.nowMs();
  }

  /** Fails a write that was skipped in favor of a later one, which has failed with `error`. */
  #failWith(error: KvError): void {
    const { signal } = this.plan;
    if (signal?.aborted === true) return this.abort(signal.reason);
    const code = error.code === 'CANCELLED' && this.#remainingMs <= 0 ? 'TIMED_OUT' : error.code;
    const message = 'not sent: it was superseded by a later write to the key, which failed';
    this.cleanUp(code);
    this.fail(new KvError(code, message, { cause: error }));
  }

  #complete(written: Written): void {
    this.end(written, written);
  }

  protected override succeed(response: NodeResponse): void {
    if (this.isLinearizable) return this.#completeLinearizable(response);
    const { shadowingHeader, receipt } = response;
    const version =
      response.version === undefined ? this.version : readVersion(response.version, 0);
    this.connection.observe(version);
    if (shadowingHeader === undefined && receipt === undefined && !hasExpiry(this.record))
      return this.#complete({ version });
    const shadowedBy = shadowingHeader === undefined ? undefined : versionOf(shadowingHeader);
    // The caller's next write must be above the version that hid this one.
    if (shadowedBy !== undefined) this.connection.observe(shadowedBy);
    this.#complete({
      version,
      ...(shadowedBy === undefined ? {} : { shadowedBy }),
      ...this.resultDetails(response),
    });
  }

  #completeLinearizable(response: NodeResponse): void {
    const version = this.parseLinearizableResult(response);
    if (version instanceof KvError) return this.fail(version);
    if (version === undefined) {
      const message = 'The node reported a failed compare-and-set for an unconditional write.';
      return this.fail(new KvError('INTERNAL', message));
    }
    this.#complete({ version, requestId: this.requestId, ...this.resultDetails(response) });
  }
}

/** A put or delete that takes effect only if the key matches the condition in `plan.expect`. */
export class CompareAndSet<V> extends StampedWrite<CasResult<V>> {
  readonly writeKind = 'conditional';

  constructor(
    connection: Connection,
    key: Uint8Array,
    value: Uint8Array | undefined,
    plan: RequestPlan,
    private readonly reader: RecordReader<Entry<V>>,
    sink: ResultSink<CasResult<V>>,
  ) {
    super(connection, key, value, plan, sink, /* index */ 0);
  }

  protected override succeed(response: NodeResponse, fields: RecordFields | undefined): void {
    const { requestId } = this;
    const version = this.parseLinearizableResult(response);
    if (version instanceof KvError) return this.fail(version);
    if (version !== undefined) {
      const result = {
        swapped: true,
        version,
        requestId,
        ...this.resultDetails(response),
      } as const;
      return this.end(result, result);
    }
    const { receipt, lockAgeMs } = response;
    let found: Entry<V> | undefined;
    try {
      if (fields !== undefined) this.connection.observe(fields.version);
      if (fields && !fields.tombstone)
        found = this.reader.read(this.key, fields, undefined, lockAgeMs);
    } catch (error) {
      return this.fail(error as KvError);
    }
    const receiptField = receipt === undefined ? {} : { receipt };
    this.end({ swapped: false, found, requestId, ...receiptField }, undefined);
  }
}

/**
 * Adds to a counter on the server, and applies the plan's `ttlMs` if the counter has no expiry.
 * `sum` is undefined if nothing was added, because the key holds no counter that can take the
 * delta, or because the node lacks the feature.
 */
export class ClientCounterAdd extends StampedWrite<{ readonly sum: number | undefined }> {
  readonly writeKind = 'conditional';

  constructor(
    connection: Connection,
    key: Uint8Array,
    delta: number,
    plan: RequestPlan,
    sink: ResultSink<{ readonly sum: number | undefined }>,
  ) {
    const hasTtl = plan.ttlMs !== undefined;
    // `inTurn` makes this a serial request: the connection has no other one in flight for the key.
    const addPlan = {
      ...plan,
      add: hasTtl ? 0 : delta,
      addWithTtl: hasTtl ? delta : 0,
      inTurn: true,
      expect: NEVER_MATCHES,
    };
    // The record has no use for a value, so it is normally a tombstone. But a tombstone cannot
    // carry a time to live, so an empty value is sent in that case.
    super(connection, key, hasTtl ? NO_BYTES : undefined, addPlan, sink, /* index */ 0);
    // Undo the base class's age limit on the version. It is unnecessary here, because the node
    // counts the time to live from its own clock.
    this.options = addPlan;
  }

  protected override succeed(response: NodeResponse): void {
    const { result, version } = response;
    // The node packs the counter's new value into the version field.
    if (result === RESULT_CODES.added && version !== undefined)
      return this.end({ sum: unpackSum(readVersion(version, 0)) }, undefined);
    // Nothing was added. Unless the response is an error, the caller falls back to compare-and-set.
    const error = this.parseLinearizableResult(response);
    if (error instanceof KvError) this.fail(error);
    else this.end({ sum: undefined }, undefined);
  }
}

/** Queries the outcome of an earlier LINEARIZABLE request, for `kv.outcome`. */
export class OutcomeQuery extends ClientOperation<RequestOutcome> {
  /** Throws INVALID_ARGUMENT if `requestId` is malformed. */
  constructor(
    connection: Connection,
    requestId: string,
    plan: RequestPlan,
    sink: ResultSink<RequestOutcome>,
  ) {
    const request = typeof requestId === 'string' ? parseRequestId(requestId) : undefined;
    if (request === undefined) {
      throw invalidArgument('requestId', 'must be the requestId of a LINEARIZABLE write');
    }
    const { version, isCommit = false } = request;
    const key = toStoredKey(NO_BYTES, request.key, connection.limits);
    const queryPlan = { ...plan, requestId: encodeVersion(version) };
    super(connection, isCommit ? 'commit-outcome' : 'outcome', key, queryPlan, sink);
    this.version = version;
  }

  protected override succeed({ result, version }: NodeResponse): void {
    const reportedVersion = version === undefined ? undefined : readVersion(version, 0);
    if (result === RESULT_CODES.never) {
      this.done({ result: 'never' });
    } else if (result === RESULT_CODES.lost) {
      this.done({ result: 'lost', version: reportedVersion });
    } else if (result === RESULT_CODES.applied && reportedVersion !== undefined) {
      this.done({ result: 'applied', version: reportedVersion });
    } else {
      this.fail(new KvError('INCOMPATIBLE', 'The node did not report the outcome of the request.'));
    }
  }

  /** A node responds to this query with REFUSED only if the key no longer remembers the request. */
  protected override fail(error: KvError): void {
    if (error.code === 'REFUSED') this.done({ result: 'forgotten' });
    else super.fail(error);
  }
}

/**
 * Returns the expiry time of a write with this version. Throws INVALID_ARGUMENT if it is out of
 * range.
 */
function computeExpiry(
  { ttlMs, expiresAtMs: absoluteExpiryMs }: RequestPlan,
  version: Version,
): number | undefined {
  const expiresAtMs = ttlMs === undefined ? absoluteExpiryMs : expiryAfter(version, ttlMs);
  const problem = expiresAtMs === undefined ? undefined : checkExpiry(version, expiresAtMs);
  if (problem !== undefined) throw problem;
  return expiresAtMs;
}
