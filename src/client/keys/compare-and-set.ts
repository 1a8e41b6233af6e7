// The requests of `kv.cas`. A node compares bytes, and stores the expiry that it is sent. That is
// not enough if the key holds the expected value in other bytes, as with JSON from another
// language, or if the write must keep the key's expiry. The first request then only finds the
// record, and a follow-up writes if the key still has that record.

import type { KvError } from '../../core/errors.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import { decodeExpectation } from '../../core/paxos/expectation.js';
import { meetsExpectation } from '../../core/paxos/linear-decision.js';
import type { RecordFields } from '../../core/records/record.js';
import type { NodeResponse } from '../../io/messages/link.js';
import type { CasResult } from '../api/types/linearizable.js';
import { expectVersion, NEVER_MATCHES, restateExpectation } from '../requests/expect.js';
import type { ResultSink } from '../requests/operation.js';
import type { RequestPlan } from '../requests/request-plan.js';
import { CompareAndSet } from '../requests/requests.js';
import type { View } from './view.js';

/** The validated arguments of one `kv.cas`. */
interface CasCall<V> {
  readonly view: View<V>;
  readonly key: Uint8Array;
  /** Undefined for a delete. */
  readonly value: Uint8Array | undefined;
  readonly plan: RequestPlan;
  readonly keepTtl: boolean;
}

export function submitCas<V>(call: CasCall<V>, sink: ResultSink<CasResult<V>>): void {
  const plan = call.keepTtl
    ? { ...call.plan, expect: NEVER_MATCHES, ttlMs: undefined, expiresAtMs: undefined }
    : call.plan;
  new CasRequest(call, plan, sink).submit();
}

/** A request keeps its place in the key's call order until its follow-up has ended. */
class CasRequest<V> extends CompareAndSet<V> {
  constructor(
    private readonly casCall: CasCall<V>,
    plan: RequestPlan,
    sink: ResultSink<CasResult<V>>,
  ) {
    const { view, key, value } = casCall;
    super(view.connection, key, value, plan, view.entryReader, sink);
  }

  protected override succeed(response: NodeResponse, found: RecordFields | undefined): void {
    if (response.result !== RESULT_CODES.lost || found === undefined || found.tombstone)
      return super.succeed(response, found);
    // A failure to write a value that has expired meanwhile is a mismatch with an absent key.
    const fail = (error: KvError): void => {
      const { expiresAtMs = Infinity } = found;
      const isRejected = error.code === 'INVALID_ARGUMENT' && error.outcome === 'none';
      if (isRejected && expiresAtMs <= this.connection.stamp().wallMs)
        super.succeed(response, /* found */ undefined);
      else this.fail(error);
    };
    try {
      const changes = this.#planFollowUp(found);
      if (changes === undefined) return super.succeed(response, found);
      this.connection.observe(found.version);
      this.#followUp(changes, fail);
    } catch (error) {
      fail(error as KvError);
    }
  }

  /** Returns how a follow-up differs from the call, or undefined if `found` is a mismatch. */
  #planFollowUp(found: RecordFields): Partial<RequestPlan> | undefined {
    const { view, key, plan, keepTtl } = this.casCall;
    const expect = restateExpectation(
      { codec: view.codec, key },
      plan.expect,
      this.plan.expect,
      found.value,
    );
    if (!keepTtl) return expect && { expect };
    const version = found.changed ?? found.version;
    const expectation = decodeExpectation(expect ?? plan.expect);
    if (!expectation || !meetsExpectation(found, version, expectation)) return undefined;
    const { expiresAtMs } = found;
    const lifetime = expiresAtMs === undefined ? {} : { ttlMs: undefined, expiresAtMs };
    return { expect: expectVersion(version), ...lifetime };
  }

  #followUp(changes: Partial<RequestPlan>, fail: (error: KvError) => void): void {
    const plan: RequestPlan = {
      ...this.casCall.plan,
      ...changes,
      // This request has lost for good, so the follow-up is a new write.
      version: undefined,
      timeoutMs: Math.max(this.deadlineMs - this.connection.nowMs(), 1),
      callTimeoutMs: this.callTimeoutMs,
      skipsKeyOrder: true,
    };
    const followUp: CasRequest<V> = new CasRequest(this.casCall, plan, {
      onSuccess: (_, result) => {
        // A get that waits behind this request may return its record.
        this.record = followUp.record;
        this.end(result, result.swapped ? result : undefined);
      },
      onFailure: (_, error) => fail(error),
    });
    followUp.submit();
  }
}
