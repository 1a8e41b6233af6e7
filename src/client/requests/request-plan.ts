// Validates the options that the application passes to a call, and merges them with the Kv's
// defaults into a `RequestPlan`.

import { NO_BYTES } from '../../core/bytes.js';
import { DEFAULT_CONSISTENCY, isLocal, type Consistency } from '../../core/quorums/consistency.js';
import { invalidArgument } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS, MAX_TTL_MS } from '../../core/limits.js';
import { MAX_WALL_MS, encodeVersion, type Version } from '../../core/records/version.js';
import { DEFAULT_CALL_OPTIONS, type CallOptions } from '../../io/messages/link.js';
import {
  checkObject,
  checkZone,
  checkTimeout,
  checkLevel,
  checkSignal,
  checkFlag,
  checkVersion,
  checkInteger,
} from '../api/checks.js';
import { noteRequest } from '../api/running-callback.js';
import type { BatchOptions, KvDefaults, PutOptions, ReadOptions } from '../api/types/options.js';
import type { LockAgeOption } from './lock-age.js';

/**
 * The validated options of one request, with all defaults filled in. No field is optional, because
 * V8 takes microseconds for a copy such as `{ ...plan, signal }` if the original lacks the field.
 */
export interface RequestPlan extends CallOptions {
  readonly timeoutMs: number;
  /** The timeout of the application's whole call, if this request is only a part of it. */
  readonly callTimeoutMs: number | undefined;
  readonly signal: AbortSignal | undefined;
  /**
   * Called when the request seems unable to reach its replicas, so that it has stopped counting
   * against the connection's limit on requests in flight. `hasNoQuorum` is true if a node has
   * confirmed that with NO_QUORUM.
   */
  readonly onWaitingForReplicas: ((hasNoQuorum: boolean) => void) | undefined;
  /** The version that the caller supplied to resend a write. */
  readonly version: Version | undefined;
  /** For a put: the time to live, counted from the timestamp of its version. */
  readonly ttlMs: number | undefined;
  /** For a put: the absolute expiry time, as an alternative to `ttlMs`. */
  readonly expiresAtMs: number | undefined;
  /**
   * Whether the request belongs to a lock or election. It then goes to its key's first replica, so
   * that waiters join the same queue whichever SDK release they use.
   */
  readonly isLockRequest: boolean;
  /**
   * Whether the request renews or ends a lease. It then does not compete with the application's
   * requests (`request-limits.ts`).
   */
  readonly keepsLease: boolean;
  /**
   * Whether this is a read of a session, whose `minVersion` some replica is known to have stored.
   */
  readonly isSessionRead: boolean;
  /** The request is a step of a call that `close` waits for, so it may be sent during the close. */
  readonly isStep: boolean;
  /** Whether the request is part of a call that has already waited for its key's earlier writes. */
  readonly skipsKeyOrder: boolean;
  /** Whether the request goes ahead of the others that wait for a permit. */
  readonly goesFirst: boolean;
  /**
   * Whether the connection's calls come from separate callers, as in the HTTP gateway. No call then
   * waits for another, except that LINEARIZABLE puts and deletes of a key are still coalesced. Gets
   * see a write once it is acknowledged.
   */
  readonly isIndependent: boolean;
  /** For a write that relies on an earlier read: it is never sent with a later timestamp. */
  readonly latestWallMs: number | undefined;
}

/**
 * Whether a request takes part in per-key call ordering. Lock requests do not, because the waiters
 * of a lock are independent callers.
 */
export function isOrdered({ isLockRequest, skipsKeyOrder }: RequestPlan): boolean {
  return !isLockRequest && !skipsKeyOrder;
}

/**
 * The default options of one Kv. They are complete plans, so a request without options can use them
 * without allocating.
 */
export interface Profile {
  readonly read: RequestPlan;
  readonly write: RequestPlan;
}

const BASE_PLAN: RequestPlan = {
  ...DEFAULT_CALL_OPTIONS,
  level: DEFAULT_CONSISTENCY,
  mayRestamp: true,
  timeoutMs: DEFAULT_TIMEOUT_MS,
  signal: undefined,
  version: undefined,
  ttlMs: undefined,
  expiresAtMs: undefined,
  isLockRequest: false,
  keepsLease: false,
  isSessionRead: false,
  isStep: false,
  skipsKeyOrder: false,
  goesFirst: false,
  isIndependent: false,
  latestWallMs: undefined,
  callTimeoutMs: undefined,
  onWaitingForReplicas: undefined,
};

export const BASE_PROFILE: Profile = { read: BASE_PLAN, write: BASE_PLAN };

/**
 * Returns `profile` with `defaults` applied. A LOCAL level without a zone is rejected only when a
 * request uses it.
 */
export function applyDefaults(profile: Profile, defaults: KvDefaults): Profile {
  const { consistency, profile: levels, zone, timeoutMs } = defaults;
  if (levels !== undefined) checkObject('profile', levels);
  const shared = {
    ...parseLevelOption('consistency', consistency),
    ...(zone === undefined ? {} : { zone: checkZone(zone) }),
    ...(timeoutMs === undefined ? {} : { timeoutMs: checkTimeout('timeoutMs', timeoutMs) }),
  };
  return {
    read: { ...profile.read, ...shared, ...parseLevelOption('profile.read', levels?.read) },
    write: { ...profile.write, ...shared, ...parseLevelOption('profile.write', levels?.write) },
  };
}

function parseLevelOption(field: string, level: Consistency | undefined): { level?: Consistency } {
  return level === undefined ? {} : { level: checkLevel(field, level) };
}

/**
 * Merges a call's options into `base`. `expect` is the encoded condition of a compare-and-set.
 * Throws INVALID_ARGUMENT if an option is invalid.
 */
export function planRequest(
  base: RequestPlan,
  options: (ReadOptions & PutOptions) | BatchOptions | undefined,
  expect: Uint8Array = NO_BYTES,
): RequestPlan {
  noteRequest();
  if (options === undefined) {
    if (isLocal(base.level) && base.zone === '') throw missingZoneError(base.level);
    return expect.length === 0 ? base : { ...base, expect };
  }
  checkObject('options', options);
  const requested = options as ReadOptions & PutOptions & LockAgeOption;
  const { consistency, zone, timeoutMs, signal, receipt, minVersion, version } = requested;
  const { ttlMs, expiresAtMs } = parseLifetime(requested);
  // Every field is spelled out, so that all plans have one object layout. Those that are set to a
  // constant are not options: the request classes fill them in where they apply.
  const plan: RequestPlan = {
    level: consistency === undefined ? base.level : checkLevel('consistency', consistency),
    zone: zone === undefined ? base.zone : checkZone(zone),
    timeoutMs: timeoutMs === undefined ? base.timeoutMs : checkTimeout('timeoutMs', timeoutMs),
    signal: signal === undefined ? undefined : checkSignal(signal),
    receipt: receipt === undefined ? base.receipt : checkFlag('receipt', receipt),
    lockAge: requested.lockAge === true,
    mayRestamp: version === undefined,
    requestId: NO_BYTES,
    inTurn: false,
    minVersion:
      minVersion === undefined ? NO_BYTES : encodeVersion(checkVersion('minVersion', minVersion)),
    expect,
    traceparent: base.traceparent,
    add: 0,
    addWithTtl: 0,
    maxLagMs: 0,
    minIsChange: minVersion !== undefined,
    openMs: 0,
    probe: false,
    version: version === undefined ? undefined : checkVersion('version', version),
    ttlMs,
    expiresAtMs,
    isLockRequest: base.isLockRequest,
    keepsLease: base.keepsLease,
    isSessionRead: base.isSessionRead,
    isStep: base.isStep,
    skipsKeyOrder: false,
    goesFirst: false,
    isIndependent: base.isIndependent,
    latestWallMs: base.latestWallMs,
    callTimeoutMs: undefined,
    onWaitingForReplicas: base.onWaitingForReplicas,
  };
  if (isLocal(plan.level) && plan.zone === '') throw missingZoneError(plan.level);
  return plan;
}

/**
 * Validates and returns a put's expiry options. Whether the expiry has already passed is checked
 * later, once the write's version is known.
 */
export function parseLifetime(
  options: Pick<PutOptions, 'ttlMs' | 'expiresAtMs'>,
): Pick<RequestPlan, 'ttlMs' | 'expiresAtMs'> {
  const { ttlMs, expiresAtMs } = options;
  if (ttlMs !== undefined && expiresAtMs !== undefined) {
    throw invalidArgument('ttlMs', 'cannot be combined with expiresAtMs');
  }
  if (ttlMs !== undefined) checkInteger('ttlMs', ttlMs, 1, MAX_TTL_MS);
  if (expiresAtMs !== undefined) checkInteger('expiresAtMs', expiresAtMs, 0, MAX_WALL_MS);
  return { ttlMs, expiresAtMs };
}

/** Returns the plan of one write in a batch: the batch's plan plus the item's own options. */
export function planBatchItem(
  plan: RequestPlan,
  item: Pick<PutOptions, 'version' | 'ttlMs' | 'expiresAtMs'>,
): RequestPlan {
  const { version } = item;
  const { ttlMs, expiresAtMs } = parseLifetime(item);
  if (version === undefined && ttlMs === undefined && expiresAtMs === undefined) return plan;
  const stamp = version === undefined ? undefined : checkVersion('version', version);
  return { ...plan, version: stamp, ttlMs, expiresAtMs };
}

export function checkNoLifetime({ ttlMs, expiresAtMs }: RequestPlan): void {
  if (ttlMs === undefined && expiresAtMs === undefined) return;
  throw invalidArgument('ttlMs', 'is only for puts: a delete does not expire');
}

function missingZoneError(level: Consistency): Error {
  return invalidArgument(
    'zone',
    `${level} counts the replicas of one zone, so it requires a zone name`,
  );
}
