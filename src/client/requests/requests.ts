// The single-key write requests (put, delete, compare-and-set and counter addition), and the query
// behind `kv.outcome`. Each class builds its request and interprets a successful response. The base
// class, `ClientOperation`, handles queuing, retries and errors.

import { NO_BYTES } from '../../core/bytes.js';
import { sumIn, withoutSum } from '../../core/paxos/addition.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { encodeExpectation } from '../../core/paxos/expectation.js';
import { checkExpiry, expiryAfter } from '../../core/records/expiry.js';
import { ANSWERED } from '../../core/paxos/dedup-table.js';
import {
  decodeRecord,
  encodeRecord,
  expiryOf,
  hasExpiry,
  versionOf,
  type RecordFields,
} from '../../core/records/record.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import {
  encodeVersion,
  readVersion,
  ZERO_VERSION,
  type Version,
} from '../../core/records/version.js';
import { SUCCEEDED, type NodeAnswer } from '../../io/messages/link.js';
import { withLagLimit } from '../clocks/stamp-lag.js';
import type { Entry, Written } from '../options.js';
import type { CasResult, RequestOutcome } from '../linearizable.js';
import { rethrowWithCallerStack } from './caller-stack.js';
import type { OrderedWrite, Place, WriteKind } from '../ordering/key-order.js';
import { ClientOperation, type Outlet } from './operation.js';
import { isOrdered, type Plan } from './request-options.js';
import type { Connection } from '../connection.js';
import { parseRequestId } from '../../core/paxos/request-id.js';
import { storedKey } from '../keys.js';

/** Exposes the result of a single operation as a promise. */
export class PromisedResult<R> implements Outlet<R> {
  readonly promise: Promise<R>;
  #resolve!: (result: R) => void;
  #reject!: (error: KvError) => void;

  constructor() {
    this.promise = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  done(_index: number, result: R): void {
    this.#resolve(result);
  }

  failed(_index: number, error: KvError, isLate = false): void {
    // Capture the stack again so that it shows the caller, except for OVERLOADED errors, which come
    // in large numbers and must stay cheap.
    if (isLate && error.code !== 'OVERLOADED')
      Promise.reject(error).catch(rethrowWithCallerStack).then(this.#resolve, this.#reject);
    else this.#reject(error);
  }
}

/** Turns a record into the result of a get, or throws KvError. All gets of a Kv share one. */
export interface Reader<R> {
  read(
    key: Uint8Array,
    fields: RecordFields,
    receipt: Receipt | undefined,
    lockAgeMs: number | undefined,
  ): R;
  /** Called with the record that a get has found, even if it is a tombstone. */
  saw?(fields: RecordFields): void;
}

/**
 * The base class of all single-key writes. It assigns the version ("stamp") and encodes the record,
 * which retries then reuse. It also registers the write in its key's call order.
 */
abstract class StampedWrite<R> extends ClientOperation<R> implements OrderedWrite {
  abstract readonly writeKind: WriteKind;
  // These are set only by the constructor, because field initializers would cost each write an
  // extra function call.
  declare place: Place | undefined;
  declare private readonly isOrdered: boolean;

  constructor(
    connection: Connection,
    key: Uint8Array,
    value: Uint8Array | undefined,
    plan: Plan,
    outlet: Outlet<R>,
    index: number,
  ) {
    // These steps may throw, so they come before `super` registers the operation with its signal.
    const version = plan.version ?? connection.stamp();
    const expiresAtMs = expiryOfWrite(plan, version);
    const stays = { version, tombstone: value === undefined, value: value ?? NO_BYTES };
    const record = encodeRecord(key, expiresAtMs === undefined ? stays : { ...stays, expiresAtMs });
    super(connection, 'put', key, plan, outlet, index);
    this.version = version;
    this.record = record;
    this.options = withLagLimit(plan, plan.ttlMs);
    this.isOrdered = isOrdered(plan);
    this.place = undefined;
  }

  get hasFinalStamp(): boolean {
    if (this.keepsStamp) return false;
    return this.hasEnded ? this.place?.written !== undefined || !this.fresh : !this.awaitsNewStamp;
  }

  override joinOrder(): boolean {
    return !this.isOrdered || this.connection.order.addWrite(this);
  }

  resume(): void {
    // The writes that this one waited for may have taken effect at a higher version than its own.
    if (this.writeKind === 'stamped' && !this.keepsStamp) super.restamp();
    this.connection.window.admit(this, this.connection.nowMs());
  }

  override wake(nowMs: number): void {
    if (this.place?.state === 'waiting') this.timeOutBehindWrite();
    else super.wake(nowMs);
  }

  protected override restamp(): void {
    const below = this.writeKind === 'stamped' ? this.place?.stampBeforeLaterWrites() : undefined;
    // A later write overwrites this one, so the age limit that protects its time to live is moot.
    if (below !== undefined) this.options = { ...this.options, maxLagMs: 0 };
    super.restamp(below);
  }

  /** Ends the write with `result`. `written` is set if it has taken effect. */
  protected end(result: R, written: Written | undefined): void {
    if (this.isOrdered && written !== undefined)
      this.connection.recentWrites.add(this.keyHash, written.version, this.options.level);
    this.done(result);
    this.connection.order.endWrite(this, written, this.connection);
  }

  protected override fail(error: KvError): void {
    super.fail(error);
    this.leaveOrder(error);
  }

  /** Unblocks the later calls on the key after a failure. */
  protected leaveOrder(_error?: KvError): void {
    this.connection.order.endWrite(this, undefined, this.connection);
  }

  /**
   * Interprets the response to a LINEARIZABLE write. Returns the version at which it took effect,
   * undefined if its condition did not match, or an error.
   */
  protected tookEffectAt({ result, version }: NodeAnswer): Version | undefined | KvError {
    if (result === ANSWERED.lost) return undefined;
    if (result === ANSWERED.applied && version !== undefined) {
      const changed = readVersion(version, 0);
      // Later writes of this caller must get a higher version, at any level.
      this.connection.observe(changed);
      return changed;
    }
    return result === ANSWERED.never
      ? new KvError(
          'REFUSED',
          'The outcome of this write was asked for before it took effect, so it never will.',
        )
      : new KvError('INCOMPATIBLE', 'The node did not say what became of the write.', {
          outcome: 'unknown',
          version: this.version,
          requestId: this.requestId,
        });
  }

  /** The optional fields that all write results share. */
  protected details({ receipt }: NodeAnswer): Pick<Written, 'expiresAtMs' | 'receipt'> {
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
export class Write extends StampedWrite<Written> {
  get writeKind(): WriteKind {
    if (this.options.level !== 'LINEARIZABLE') return 'stamped';
    return this.keepsStamp ? 'conditional' : 'linear';
  }

  overwritten(version: Version, { requestId }: Written): void {
    this.conclude();
    this.#stored({ version, requestId: requestId as string, ...this.details(SUCCEEDED) });
  }

  /**
   * Of several queued LINEARIZABLE writes of a key, only the last is sent, and the others are
   * skipped. If that write fails with an unknown outcome, the skipped ones must not be sent,
   * because they could overwrite it. Instead it is resent on their behalf, with the same version,
   * for as long as any of their callers is waiting.
   */
  protected override leaveOrder(error: KvError): void {
    const { connection, place } = this;
    const leftOut = () => (place?.line.leftOutFor(place) ?? []) as Write[];
    if (error.outcome !== 'unknown' || leftOut().length === 0) return super.leaveOrder();
    const giveUp = (last: KvError): void => {
      if (last.outcome === 'unknown') for (const write of leftOut()) write.#failWith(last);
      super.leaveOrder();
    };
    const timeoutMs = leftOut().reduce((most, write) => Math.max(most, write.#leftMs), 0);
    if (timeoutMs === 0 || error.code === 'WRONG_CLUSTER') return giveUp(error);
    const plan: Plan = {
      ...(this.options as Plan),
      version: this.version,
      timeoutMs,
      signal: undefined,
      hasHadItsTurn: true,
      onStuck: () => void (this.isStuck = true),
    };
    const outlet: Outlet<Written> = {
      done: (_, written) => connection.order.endWrite(this, written, connection),
      failed: (_, last) => giveUp(last),
    };
    const { tombstone, value } = decodeRecord(this.record) as RecordFields;
    try {
      connection.start(
        new Write(connection, this.key, tombstone ? undefined : value, plan, outlet, 0),
      );
    } catch {
      // The `expiresAtMs` of the write has passed.
      giveUp(error);
    }
  }

  /** How much longer the caller of this write will wait. */
  get #leftMs(): number {
    const isCancelled = this.plan.signal?.aborted === true;
    return isCancelled ? 0 : this.deadlineMs - this.connection.nowMs();
  }

  /** Fails a write that was skipped in favor of a later one, which has failed with `error`. */
  #failWith(error: KvError): void {
    const { signal } = this.plan;
    if (signal?.aborted === true) return this.abort(signal.reason);
    const code = error.code === 'CANCELLED' && this.#leftMs <= 0 ? 'TIMED_OUT' : error.code;
    const message = 'not sent: a later write of the key was to replace it, and has failed';
    this.conclude(code);
    this.fail(new KvError(code, message, { cause: error }));
  }

  #stored(written: Written): void {
    this.end(written, written);
  }

  protected override succeed(answer: NodeAnswer): void {
    if (this.options.level === 'LINEARIZABLE') return this.#tookEffect(answer);
    // `shadow` is set if the key already has a newer version, which hides this write.
    const { shadow, receipt } = answer;
    const version = answer.version === undefined ? this.version : readVersion(answer.version, 0);
    this.connection.observe(version);
    if (shadow === undefined && receipt === undefined && !hasExpiry(this.record))
      return this.#stored({ version });
    const shadowedBy = shadow === undefined ? undefined : versionOf(shadow);
    // The caller's next write must be above the version that hid this one.
    if (shadowedBy !== undefined) this.connection.observe(shadowedBy);
    this.#stored({
      version,
      ...(shadowedBy === undefined ? {} : { shadowedBy }),
      ...this.details(answer),
    });
  }

  #tookEffect(answer: NodeAnswer): void {
    const version = this.tookEffectAt(answer);
    if (version instanceof KvError) return this.fail(version);
    if (version === undefined) {
      const message = 'An unconditional write was answered as a lost compare-and-set.';
      return this.fail(new KvError('INTERNAL', message));
    }
    this.#stored({ version, requestId: this.requestId, ...this.details(answer) });
  }
}

/** A put or delete that takes effect only if the key matches the condition in `plan.expect`. */
export class CompareAndSet<V> extends StampedWrite<CasResult<V>> {
  readonly writeKind = 'conditional';

  constructor(
    connection: Connection,
    key: Uint8Array,
    value: Uint8Array | undefined,
    plan: Plan,
    private readonly reader: Reader<Entry<V>>,
    outlet: Outlet<CasResult<V>>,
  ) {
    super(connection, key, value, plan, outlet, 0);
  }

  protected override succeed(answer: NodeAnswer, fields: RecordFields | undefined): void {
    const { requestId } = this;
    const version = this.tookEffectAt(answer);
    if (version instanceof KvError) return this.fail(version);
    if (version !== undefined) {
      const result = { swapped: true, version, requestId, ...this.details(answer) } as const;
      return this.end(result, result);
    }
    const { receipt, lockAgeMs } = answer;
    let found: Entry<V> | undefined;
    try {
      found = this.#found(fields, lockAgeMs);
    } catch (error) {
      return this.fail(error as KvError);
    }
    const told = receipt === undefined ? {} : { receipt };
    this.end({ swapped: false, found, requestId, ...told }, undefined);
  }

  #found(fields: RecordFields | undefined, lockAgeMs: number | undefined): Entry<V> | undefined {
    if (fields === undefined) return undefined;
    this.connection.observe(fields.version);
    return fields.tombstone ? undefined : this.reader.read(this.key, fields, undefined, lockAgeMs);
  }
}

/**
 * A condition that never matches, because no record has version 0. A node too old to support an
 * addition treats it as a compare-and-set with this condition, and changes nothing.
 */
const NEVER = encodeExpectation({ kind: 'version', version: ZERO_VERSION });

/**
 * Adds to a counter on the server, and applies the plan's `ttlMs` if the counter has no expiry.
 * `sum` is undefined if nothing was added, because the key holds no counter that can take the
 * delta, or because the node lacks the feature.
 */
export class Add extends StampedWrite<{ readonly sum: number | undefined }> {
  readonly writeKind = 'conditional';

  constructor(
    connection: Connection,
    key: Uint8Array,
    delta: number,
    plan: Plan,
    outlet: Outlet<{ readonly sum: number | undefined }>,
  ) {
    const hasTtl = plan.ttlMs !== undefined;
    const add = hasTtl ? 0 : delta;
    const own = { ...plan, add, addWithTtl: hasTtl ? delta : 0, inTurn: true, expect: NEVER };
    // The record carries the time to live, which a tombstone cannot have.
    super(connection, key, hasTtl ? NO_BYTES : undefined, own, outlet, 0);
    // Undo the base class's age limit on the version. It is unnecessary here, because the node
    // counts the time to live from its own clock.
    this.options = own;
  }

  protected override succeed(answer: NodeAnswer): void {
    const { result, version } = answer;
    // The node reports the counter's new value inside the version field.
    if (result === ANSWERED.added && version !== undefined) {
      const told = readVersion(version, 0);
      this.connection.observe(told);
      return this.end({ sum: sumIn(told) }, undefined);
    }
    const error = this.tookEffectAt(answer);
    if (error instanceof KvError) this.fail(error);
    else this.end({ sum: undefined }, undefined);
  }
}

/** Queries the outcome of an earlier LINEARIZABLE request, for `kv.outcome`. */
export class OutcomeQuestion extends ClientOperation<RequestOutcome> {
  /** Throws INVALID_ARGUMENT if `requestId` is malformed. */
  constructor(
    connection: Connection,
    requestId: string,
    plan: Plan,
    outlet: Outlet<RequestOutcome>,
  ) {
    const request = typeof requestId === 'string' ? parseRequestId(requestId) : undefined;
    if (request === undefined) {
      throw invalidArgument('requestId', 'must be the requestId of a LINEARIZABLE write');
    }
    const { version, isCommit = false } = request;
    const key = storedKey(NO_BYTES, request.key, connection.limits);
    const asked = { ...plan, requestId: encodeVersion(version) };
    super(connection, isCommit ? 'commit-outcome' : 'outcome', key, asked, outlet);
    this.version = version;
  }

  protected override succeed({ result, version }: NodeAnswer): void {
    const told = version === undefined ? undefined : readVersion(version, 0);
    if (result === ANSWERED.never) {
      this.done({ result: 'never' });
    } else if (result === ANSWERED.lost) {
      this.done({ result: 'lost', version: told });
    } else if (result === ANSWERED.applied && told !== undefined) {
      this.done({ result: 'applied', version: told });
    } else if (result === ANSWERED.added && told !== undefined) {
      // A node that predates additions reports the version as stored, with the sum still in it.
      this.done({ result: 'applied', version: withoutSum(told) });
    } else {
      this.fail(new KvError('INCOMPATIBLE', 'The node did not say what became of the request.'));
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
function expiryOfWrite({ ttlMs, expiresAtMs: given }: Plan, version: Version): number | undefined {
  const expiresAtMs = ttlMs === undefined ? given : expiryAfter(version, ttlMs);
  const problem = expiresAtMs === undefined ? undefined : checkExpiry(version, expiresAtMs);
  if (problem !== undefined) throw problem;
  return expiresAtMs;
}
