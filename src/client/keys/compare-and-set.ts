// The requests of `kv.cas`. A node compares bytes, and stores the expiry that it is sent. That is
// not enough if the key holds the expected value in other bytes, as with JSON from another
// language, or if the write must keep the key's expiry. The first request then only finds the
// record, and a follow-up writes if the key still has that record.

import { KvError } from '../../core/errors.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import { decodeExpectation } from '../../core/paxos/expectation.js';
import { meetsExpectation } from '../../core/paxos/linear-decision.js';
import type { RecordFields } from '../../core/records/record.js';
import type { NodeResponse } from '../../io/messages/link.js';
import type { CasResult } from '../api/types/linearizable.js';
import { expectVersion, NEVER_MATCHES, restateExpectation } from '../requests/expect.js';
import { toUnsentError } from '../requests/failure-summary.js';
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

/** Turns a request into a probe, which only finds the key's record. */
const PROBE = {
  expect: NEVER_MATCHES,
  version: undefined,
  ttlMs: undefined,
  expiresAtMs: undefined,
};

export function submitCas<V>(call: CasCall<V>, sink: ResultSink<CasResult<V>>): void {
  const { plan, keepTtl } = call;
  // A resend may write only under its own version, so it must know the record beforehand.
  const isResendOfValue =
    plan.version !== undefined && decodeExpectation(plan.expect)?.kind === 'value';
  const first = keepTtl || isResendOfValue ? { ...plan, ...PROBE } : plan;
  new CasRequest(call, first, sink).submit();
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

  get #isProbe(): boolean {
    return this.plan.expect === PROBE.expect && this.plan.version === undefined;
  }

  protected override succeed(response: NodeResponse, fields: RecordFields | undefined): void {
    if (response.result !== RESULT_CODES.lost || this.plan.version !== undefined)
      return super.succeed(response, fields);
    const found = fields?.tombstone === false ? fields : undefined;
    const fail = (error: KvError): void => {
      // A write cannot keep an expiry that has passed. The key is absent then, which is a mismatch.
      const isRejected = error.code === 'INVALID_ARGUMENT' && error.outcome === 'none';
      if (isRejected && (found?.expiresAtMs ?? Infinity) <= this.connection.stamp().wallMs)
        super.succeed(response, /* fields */ undefined);
      else super.fail(error);
    };
    const { version } = this.casCall.plan;
    try {
      // Whatever the key holds now, only a request with its version tells what became of a write.
      const changes = (found && this.#planFollowUp(found)) ?? (version && this.#planResend(found));
      if (changes === undefined) return super.succeed(response, fields);
      if (fields !== undefined) this.connection.observe(fields.version);
      this.#followUp(changes, fail);
    } catch (error) {
      fail(toUnsentError(error as KvError, version));
    }
  }

  protected override fail(error: KvError): void {
    if (!this.#isProbe) return super.fail(error);
    // A probe writes nothing, whatever has become of it.
    const { code, message, cause, retryable } = error;
    const harmless =
      error.outcome === 'none' ? error : new KvError(code, message, { cause, retryable });
    super.fail(toUnsentError(harmless, this.casCall.plan.version));
  }

  /** Returns how a follow-up differs from the call, or undefined if `found` is a mismatch. */
  #planFollowUp(found: RecordFields): Partial<RequestPlan> | undefined {
    const { view, key, plan, keepTtl } = this.casCall;
    const place = { codec: view.codec, key };
    const expect = restateExpectation(place, plan.expect, this.plan.expect, found.value);
    if (!keepTtl) return expect && { expect };
    const version = found.changed ?? found.version;
    const expectation = decodeExpectation(expect ?? plan.expect);
    if (!expectation || !meetsExpectation(found, version, expectation)) return undefined;
    const { expiresAtMs } = found;
    const lifetime = expiresAtMs === undefined ? {} : { ttlMs: undefined, expiresAtMs };
    return { expect: expectVersion(version), ...lifetime };
  }

  /** Returns how a resend differs from the call if the probe has found a mismatch. */
  #planResend(found: RecordFields | undefined): Partial<RequestPlan> {
    if (!this.casCall.keepTtl) return {};
    // This request stores nothing. But if the first one took effect, its result reports this expiry.
    return { expect: NEVER_MATCHES, ttlMs: undefined, expiresAtMs: found?.expiresAtMs };
  }

  #followUp(changes: Partial<RequestPlan>, fail: (error: KvError) => void): void {
    const plan: RequestPlan = {
      ...this.casCall.plan,
      ...changes,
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
