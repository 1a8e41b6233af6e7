import { VERSION_BYTES } from '../../core/records/version.js';
import type { CallOptions } from '../../io/link.js';
import { requireConsistency, requireLength } from './codec.js';
import type { v1 } from './messages.js';

export const TRACEPARENT_BYTES = 25;

/**
 * `T` if `Handled` names all its fields, and otherwise `never`. Code that copies fields by hand
 * would silently drop a new one. With this type it stops compiling instead.
 */
export type Exhaustive<T, Handled extends keyof T> = keyof T extends Handled ? T : never;

/** The field of Call for each option. */
interface FieldOf {
  readonly level: 'consistency';
  readonly zone: 'zone';
  readonly receipt: 'receipt';
  readonly minVersion: 'version';
  readonly expect: 'expect';
  readonly traceparent: 'traceparent';
  readonly add: 'add';
  readonly isInTurn: 'inTurn';
  readonly lockAge: 'lockAge';
}

/**
 * All fields of Call that carry options. None is optional, so code that forgets a new option does
 * not compile.
 */
export type OptionFields = {
  [K in keyof CallOptions as FieldOf[K]]-?: NonNullable<v1.Call.$Properties[FieldOf[K]]>;
};

/** Throws INVALID_ARGUMENT if an option is malformed. */
export function optionsFromWire(call: OptionFields): CallOptions {
  return {
    level: requireConsistency(call.consistency),
    zone: call.zone,
    receipt: call.receipt,
    minVersion: requireLength(call.version, VERSION_BYTES, 'version'),
    expect: call.expect,
    traceparent: requireLength(call.traceparent, TRACEPARENT_BYTES, 'traceparent'),
    add: call.add,
    isInTurn: call.inTurn,
    lockAge: call.lockAge,
  };
}
