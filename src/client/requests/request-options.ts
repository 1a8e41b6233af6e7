import { NO_BYTES } from '../../core/bytes.js';
import {
  CONSISTENCY_LEVELS,
  DEFAULT_CONSISTENCY,
  isConsistency,
  isLocal,
  type Consistency,
} from '../../core/quorums/consistency.js';
import { invalidArgument } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS, MAX_TTL_MS } from '../../core/limits.js';
import { isBytes } from '../../core/realms.js';
import {
  MAX_LOGICAL,
  MAX_WALL_MS,
  encodeVersion,
  type Version,
} from '../../core/records/version.js';
import { PLAIN, type CallOptions } from '../../io/messages/link.js';
import { encodeText, typeOf } from '../codec.js';
import type { BatchOptions, KvDefaults, PutOptions, ReadOptions } from '../options.js';
import type { LockAgeOption } from '../locks/lease-record.js';

/**
 * The options of one request, checked and with all defaults filled in. No field is optional: V8 takes
 * microseconds for a copy such as `{ ...plan, onStuck }` if the original lacks the field.
 */
export interface Plan extends CallOptions {
  readonly timeoutMs: number;
  /** For messages: the timeout of the user's call, if this request is only a part of it. */
  readonly wholeTimeoutMs: number | undefined;
  readonly signal: AbortSignal | undefined;
  /** Called when the request gives up its place. `hasNoQuorum`: a node has said why. */
  readonly onStuck: ((hasNoQuorum: boolean) => void) | undefined;
  /** The version that the caller gave, to send a write again. */
  readonly version: Version | undefined;
  /** For a put: milliseconds from its version until it expires. */
  readonly ttlMs: number | undefined;
  /** For a put: when it expires, if that was given instead. */
  readonly expiresAtMs: number | undefined;
  /** A request of a lock goes to the first replica of its key, where the waiters of all releases queue. */
  readonly isOfLock: boolean;
  /** A read of a session: its `minVersion` is one that a replica has stored. */
  readonly isOfSession: boolean;
  /** The request is a step of a call that `close` waits for, so it may be sent during the close. */
  readonly isStep: boolean;
  /** The request is a step of a call that has waited for the earlier writes of its key already. */
  readonly hasHadItsTurn: boolean;
}

/** Whether a request keeps the order of its key. The waiters of a lock are independent callers. */
export function isOrdered({ isOfLock, hasHadItsTurn }: Plan): boolean {
  return !isOfLock && !hasHadItsTurn;
}

/** The defaults of one Kv. They are plans, so that a request without options creates none. */
export interface Profile {
  readonly read: Plan;
  readonly write: Plan;
}

const BASE_PLAN: Plan = {
  ...PLAIN,
  level: DEFAULT_CONSISTENCY,
  timeoutMs: DEFAULT_TIMEOUT_MS,
  signal: undefined,
  version: undefined,
  ttlMs: undefined,
  expiresAtMs: undefined,
  isOfLock: false,
  isOfSession: false,
  isStep: false,
  hasHadItsTurn: false,
  wholeTimeoutMs: undefined,
  onStuck: undefined,
};

export const BASE_PROFILE: Profile = { read: BASE_PLAN, write: BASE_PLAN };

/** Applies `defaults`. A LOCAL level without a zone is refused only when a request uses it. */
export function profileWith(profile: Profile, defaults: KvDefaults): Profile {
  checkObject('options', defaults);
  const { consistency, profile: levels, zone, timeoutMs } = defaults;
  if (levels !== undefined) checkObject('profile', levels);
  const shared = {
    ...levelIn('consistency', consistency),
    ...(zone === undefined ? {} : { zone: checkZone(zone) }),
    ...(timeoutMs === undefined ? {} : { timeoutMs: checkTimeout('timeoutMs', timeoutMs) }),
  };
  return {
    read: { ...profile.read, ...shared, ...levelIn('profile.read', levels?.read) },
    write: { ...profile.write, ...shared, ...levelIn('profile.write', levels?.write) },
  };
}

function levelIn(field: string, level: Consistency | undefined): { level?: Consistency } {
  return level === undefined ? {} : { level: checkLevel(field, level) };
}

/** The plan of a request. Throws INVALID_ARGUMENT if an option is out of bounds. */
export function planRequest(
  base: Plan,
  options: (ReadOptions & PutOptions) | BatchOptions | undefined,
  expect: Uint8Array = NO_BYTES,
): Plan {
  if (options === undefined) {
    if (isLocal(base.level) && base.zone === '') throw zoneMissing(base.level);
    return expect.length === 0 ? base : { ...base, expect };
  }
  checkObject('options', options);
  const asked = options as ReadOptions & PutOptions & LockAgeOption;
  const { consistency, zone, timeoutMs, signal, receipt, minVersion, version } = asked;
  const { ttlMs, expiresAtMs } = lifetimeOf(asked);
  const plan: Plan = {
    level: consistency === undefined ? base.level : checkLevel('consistency', consistency),
    zone: zone === undefined ? base.zone : checkZone(zone),
    timeoutMs: timeoutMs === undefined ? base.timeoutMs : checkTimeout('timeoutMs', timeoutMs),
    signal: signal === undefined ? undefined : checkSignal(signal),
    receipt: receipt === undefined ? base.receipt : checkFlag('receipt', receipt),
    lockAge: asked.lockAge === true,
    requestId: NO_BYTES,
    inTurn: false,
    minVersion:
      minVersion === undefined ? NO_BYTES : encodeVersion(checkVersion('minVersion', minVersion)),
    expect,
    traceparent: NO_BYTES,
    add: 0,
    addWithTtl: 0,
    maxLagMs: 0,
    openMs: 0,
    probe: false,
    version: version === undefined ? undefined : checkVersion('version', version),
    ttlMs,
    expiresAtMs,
    isOfLock: base.isOfLock,
    isOfSession: base.isOfSession,
    isStep: base.isStep,
    hasHadItsTurn: false,
    wholeTimeoutMs: undefined,
    onStuck: undefined,
  };
  if (isLocal(plan.level) && plan.zone === '') throw zoneMissing(plan.level);
  return plan;
}

/** When a put expires. Only once its version is known can that time be found to have passed. */
export function lifetimeOf(
  options: Pick<PutOptions, 'ttlMs' | 'expiresAtMs'>,
): Pick<Plan, 'ttlMs' | 'expiresAtMs'> {
  const { ttlMs, expiresAtMs } = options;
  if (ttlMs !== undefined && expiresAtMs !== undefined) {
    throw invalidArgument('ttlMs', 'cannot be combined with expiresAtMs');
  }
  if (ttlMs !== undefined) checkInteger('ttlMs', ttlMs, 1, MAX_TTL_MS);
  if (expiresAtMs !== undefined) checkInteger('expiresAtMs', expiresAtMs, 0, MAX_WALL_MS);
  return { ttlMs, expiresAtMs };
}

/** The plan of one write in a batch: the batch's plan with the options of the item. */
export function planOfItem(
  plan: Plan,
  item: Pick<PutOptions, 'version' | 'ttlMs' | 'expiresAtMs'>,
): Plan {
  const { version } = item;
  const { ttlMs, expiresAtMs } = lifetimeOf(item);
  if (version === undefined && ttlMs === undefined && expiresAtMs === undefined) return plan;
  const stamp = version === undefined ? undefined : checkVersion('version', version);
  return { ...plan, version: stamp, ttlMs, expiresAtMs };
}

export function checkNoLifetime({ ttlMs, expiresAtMs }: Plan): void {
  if (ttlMs === undefined && expiresAtMs === undefined) return;
  throw invalidArgument('ttlMs', 'is only for puts: a delete does not expire');
}

export function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null;
}

/** For options that are read after the call has returned, when the caller may have reused them. */
export function copyOptions<T>(options: T): T {
  // A plain object of any realm has a prototype that has none itself.
  const prototype: unknown = isObject(options) && Object.getPrototypeOf(options);
  if (!prototype || Object.getPrototypeOf(prototype) !== null) return options;
  const copy = { ...options } as Record<string, unknown>;
  for (const name in copy) if (isBytes(copy[name])) copy[name] = Buffer.from(copy[name]);
  return copy as T;
}

export function checkFunction(field: string, value: unknown): void {
  if (typeof value === 'function') return;
  throw invalidArgument(field, `must be a function, got ${typeOf(value)}`);
}

export function checkObject(field: string, value: unknown): void {
  if (!isObject(value)) throw invalidArgument(field, `must be an object, got ${typeOf(value)}`);
}

export function checkInteger(field: string, value: number, min: number, max: number): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalidArgument(field, `must be a whole number from ${min} to ${max}, got ${show(value)}`);
}

export function checkFlag(field: string, value: boolean): boolean {
  if (typeof value === 'boolean') return value;
  throw invalidArgument(field, `must be true or false, got ${show(value)}`);
}

export function checkTimeout(field: string, value: number): number {
  if (typeof value === 'number' && value >= 1 && value <= MAX_TIMEOUT_MS) return value;
  throw invalidArgument(
    field,
    `must be from 1 to ${MAX_TIMEOUT_MS} milliseconds, got ${show(value)}`,
  );
}

export function checkSignal(signal: AbortSignal): AbortSignal {
  // By its shape, because jsdom and polyfills have classes of their own.
  const { aborted, addEventListener } = Object(signal) as Record<string, unknown>;
  if (typeof aborted === 'boolean' && typeof addEventListener === 'function') return signal;
  throw invalidArgument('signal', `must be an AbortSignal, got ${typeOf(signal)}`);
}

export function checkVersion(field: string, version: Version): Version {
  checkObject(field, version);
  checkInteger(`${field}.wallMs`, version.wallMs, 0, MAX_WALL_MS);
  checkInteger(`${field}.logical`, version.logical, 0, MAX_LOGICAL);
  checkInteger(`${field}.writerHi`, version.writerHi, 0, 0xffff_ffff);
  checkInteger(`${field}.writerLo`, version.writerLo, 0, 0xffff_ffff);
  return version;
}

function checkLevel(field: string, level: Consistency): Consistency {
  if (isConsistency(level)) return level;
  throw invalidArgument(
    field,
    `unknown level ${show(level)}; the levels are ${CONSISTENCY_LEVELS.join(', ')}`,
  );
}

function checkZone(zone: string): string {
  if (typeof zone === 'string' && zone.length > 0 && zone.length <= 64) {
    encodeText('zone', zone);
    return zone;
  }
  throw invalidArgument('zone', `must be a string of 1 to 64 characters, got ${show(zone)}`);
}

function zoneMissing(level: Consistency): Error {
  return invalidArgument('zone', `${level} counts the replicas of one zone, so it needs its name`);
}

function show(value: unknown): string {
  if (typeof value === 'string') return JSON.stringify(value);
  return typeof value === 'number' || typeof value === 'boolean' ? String(value) : typeOf(value);
}
