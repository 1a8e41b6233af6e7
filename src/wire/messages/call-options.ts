// Converts the options of an SDK request to and from the protobuf message `Call`. This runs for
// every request, so the options are listed by hand, and types verify that none is missed.
//
// Rare options are those that most requests leave at their defaults (0 or false):
// - `add`: the amount of an atomic addition to a counter.
// - `addWithTtl`: like `add`, but a counter without an expiry also gets the put's TTL.
// - `inTurn`: the client sends its LINEARIZABLE puts for this key one at a time.
// - `lockAge`: asks how long a lock's record has been unchanged.
// - `maxLagMs`: how far the write's timestamp may be behind the node's clock.
// - `minIsChange`: a read's minimum version is that of a change.
// - `openMs`: the time from the client's oldest unfinished request for this key to this request.
// - `probe`: marks a get with which the SDK tests the node.

import { NO_BYTES } from '../../core/bytes.js';
import { VERSION_BYTES } from '../../core/records/version.js';
import {
  RARE_OPTIONS,
  type CallKind,
  type CallOptions,
  type RareOptions,
} from '../../io/messages/link.js';
import { requireConsistency, requireLength } from './codec.js';
import { v1 } from './messages.js';

/** A binary W3C trace context: a 16-byte trace id, an 8-byte span id and one byte of flags. */
export const TRACEPARENT_BYTES = 25;

/**
 * Evaluates to `T` if `Handled` lists all its fields, and otherwise to `never`. Code that copies
 * fields by hand would silently drop a new one. With this type, it fails to compile instead.
 */
export type Exhaustive<T, Handled extends keyof T> = keyof T extends Handled ? T : never;

/** The options that are encoded individually. All others belong to `RareOptions`. */
type CommonOption =
  | 'level'
  | 'zone'
  | 'receipt'
  | 'mayRestamp'
  | 'minVersion'
  | 'requestId'
  | 'expect'
  | 'traceparent';

/** `CallOptions`, with a compile-time check that every option is either common or rare. */
type WireOptions = Exhaustive<CallOptions, CommonOption | keyof RareOptions>;

/**
 * Returns whether any rare option is set. It lists them by hand, because a loop would add about 60
 * ns to every call.
 */
export function hasRareOptions(
  options: Exhaustive<
    RareOptions,
    'add' | 'addWithTtl' | 'inTurn' | 'lockAge' | 'maxLagMs' | 'minIsChange' | 'openMs' | 'probe'
  >,
): boolean {
  const { add, addWithTtl, inTurn, lockAge, maxLagMs, minIsChange, openMs, probe } = options;
  return (
    add !== 0 ||
    addWithTtl !== 0 ||
    inTurn ||
    lockAge ||
    maxLagMs !== 0 ||
    minIsChange ||
    openMs !== 0 ||
    probe
  );
}

/** Copies only the rare options of a request. */
export function pickRareOptions(from: RareOptions): RareOptions {
  return Object.fromEntries(RARE_OPTIONS.map((name) => [name, from[name]])) as RareOptions;
}

/**
 * Returns whether a put sets no options other than its consistency level, zone, `mayRestamp` and `maxLagMs`. Only
 * such puts can be batched.
 */
export function isPlainPut(options: WireOptions): boolean {
  const { receipt, minVersion, expect, traceparent, add, addWithTtl, inTurn, lockAge, openMs } =
    options;
  const optionBytes = minVersion.length + expect.length + traceparent.length;
  const isAddition = add !== 0 || addWithTtl !== 0;
  return !receipt && optionBytes === 0 && !isAddition && !inTurn && !lockAge && openMs === 0;
}

/** On the wire, a query for the outcome of a commit is a commit without a record. */
export function kindFromWire({ kind, record }: v1.Call): CallKind {
  if (kind === v1.CallKind.CALL_GET) return 'get';
  if (kind === v1.CallKind.CALL_PUT) return 'put';
  if (kind === v1.CallKind.CALL_OUTCOME) return 'outcome';
  return record.length === 0 ? 'commit-outcome' : 'commit';
}

/** Throws INVALID_ARGUMENT if an option is malformed. */
export function optionsFromWire(call: v1.Call, kind: CallKind): CallOptions {
  const level = requireConsistency(call.consistency);
  const version = requireLength(call.version, VERSION_BYTES, 'version');
  // The `version` field holds the request id in an outcome query, and otherwise the minimum
  // version.
  const isOutcomeQuery = kind === 'outcome' || kind === 'commit-outcome';
  // Use one object literal, because a spread or a loop would take several times as long.
  return {
    level,
    zone: call.zone,
    receipt: call.receipt,
    mayRestamp: call.mayRestamp,
    minVersion: isOutcomeQuery ? NO_BYTES : version,
    requestId: isOutcomeQuery ? version : NO_BYTES,
    expect: call.expect,
    traceparent: requireLength(call.traceparent, TRACEPARENT_BYTES, 'traceparent'),
    add: call.add,
    addWithTtl: call.addWithTtl,
    inTurn: call.inTurn,
    lockAge: call.lockAge,
    maxLagMs: call.maxLagMs,
    minIsChange: call.minIsChange,
    openMs: call.openMs,
    probe: call.probe,
  };
}
