// The state transitions of tombstone garbage collection on one replica of a partition. One node
// leads the protocol, and that side is in maintenance/tombstones.

import { NO_BYTES } from '../bytes.js';
import {
  expiryOf,
  hasExpiry,
  hasIntent,
  isExtendedHeader,
  isTombstone,
  VERSION_OFFSET,
} from './record.js';
import {
  compareBytesAt,
  readVersion,
  readWallMs,
  VERSION_BYTES,
  ZERO_VERSION,
  type Version,
} from './version.js';

/**
 * Tombstones must eventually be dropped, or they would fill the disk. But suppose that n1 drops a
 * tombstone while n2 still holds the deleted record. Anti-entropy copies the record back to n1, and
 * the delete is undone.
 *
 * So the replicas of each partition agree on a *horizon*: a version up to which they drop
 * tombstones together. There are three steps. Each must be on the disk of every replica before the
 * next begins.
 *
 * 1. *Promised*: replicas reject new writes at or below the horizon. They still accept *copies*
 *    (existing records that another replica sends), so anti-entropy can make the replicas equal.
 * 2. *Sealed*, after a comparison has found no difference below the horizon: replicas reject copies
 *    as well. A replica seals only if it has accepted no such copy since its promise. From now on,
 *    all replicas hold the same records at or below the horizon, or newer ones.
 * 3. *Committed*, once all have sealed: the horizon *hides* tombstones, and records that expired
 *    before it. Hidden records count as absent, and are dropped. A key without a record counts as
 *    deleted at the horizon. Copies are accepted again, but only from replicas that have committed
 *    too.
 *
 * Without the seal, a copy could reach n1 after the comparison and before the commit. A client
 * could read the record on n1, and later find it missing on n2.
 *
 * As in any two-phase commit (Gray 1978), a sealed horizon stays undecided while the leader is
 * down. The next leader first has all replicas promise a higher horizon, so that the old leader can
 * no longer commit. If any replica has committed the old horizon by then, all commit it. Otherwise
 * all *release* it: they undo the seal.
 */
export interface HorizonState {
  /** At or above `sealed`. Each of these fields is empty if there is no such horizon. */
  readonly promised: Uint8Array;
  /** At or above `committed`. Equal to it when no horizon is undecided. */
  readonly sealed: Uint8Array;
  readonly committed: Uint8Array;
}

export const HORIZON_BYTES = VERSION_BYTES;

/**
 * No horizon, in memory and on the wire. It is below every version. All other horizons are
 * versions of 16 bytes.
 */
export const NO_HORIZON = NO_BYTES;

export const NO_HORIZONS: HorizonState = {
  promised: NO_HORIZON,
  sealed: NO_HORIZON,
  committed: NO_HORIZON,
};

/** Decodes a horizon. A committed horizon is also the version of every absent key. */
export function horizonVersion(horizon: Uint8Array): Version {
  return horizon.length === 0 ? ZERO_VERSION : readVersion(horizon, 0);
}

export function compareHorizons(a: Uint8Array, b: Uint8Array): number {
  return a.length === 0 || b.length === 0
    ? a.length - b.length
    : compareBytesAt(a, 0, b, 0, HORIZON_BYTES);
}

/**
 * Whether a record's version is at or below the horizon. False if there is no horizon. Takes a
 * record, or just its header (digest, flags and version).
 */
export function isAtOrBelow(header: Uint8Array, horizon: Uint8Array): boolean {
  return (
    horizon.length !== 0 && compareBytesAt(header, VERSION_OFFSET, horizon, 0, HORIZON_BYTES) <= 0
  );
}

/**
 * Whether a committed horizon hides this record. Takes a record or its extended header.
 *
 * An expiry tombstone, which replaces an expired value, is hidden at the same horizon as that
 * value. If the tombstone were dropped earlier, a replica that still has the value would copy the
 * value back.
 */
export function isHidden(extendedHeader: Uint8Array, horizon: Uint8Array): boolean {
  if (!isAtOrBelow(extendedHeader, horizon)) return false;
  // A record that carries a transaction's provisional write (an intent) must stay.
  if (hasIntent(extendedHeader)) return false;
  if (!hasExpiry(extendedHeader)) return isTombstone(extendedHeader);
  // A bare header lacks the expiry time, so its record counts as not expired.
  if (!isExtendedHeader(extendedHeader)) return false;
  return (expiryOf(extendedHeader) as number) <= readWallMs(horizon, 0);
}

/**
 * Whether to reject a copied record because its version is at or below the sealed horizon. Such a
 * copy is accepted only if its source has committed a horizon at least as high, and has therefore
 * already dropped what the horizon hides.
 */
export function refusesCopy(
  state: HorizonState,
  extendedHeader: Uint8Array,
  sourceHorizon: Uint8Array,
): boolean {
  return (
    isAtOrBelow(extendedHeader, state.sealed) && compareHorizons(sourceHorizon, state.sealed) < 0
  );
}

/**
 * The state after the promise. Returns the same object if this or a higher horizon was already
 * promised.
 */
export function promiseHorizon(state: HorizonState, horizon: Uint8Array): HorizonState {
  return compareHorizons(horizon, state.promised) > 0 ? { ...state, promised: horizon } : state;
}

/**
 * The state after the seal. Returns the same object if it was already sealed, and undefined if
 * that is not allowed.
 */
export function sealHorizon(state: HorizonState, horizon: Uint8Array): HorizonState | undefined {
  if (compareHorizons(horizon, state.sealed) === 0) return state;
  // The comparison is valid only for the horizon promised last. An undecided horizon must be
  // committed or released first.
  if (compareHorizons(horizon, state.promised) !== 0 || isUndecided(state)) return undefined;
  return { ...state, sealed: horizon };
}

/**
 * Returns the state after the commit: the same object if the horizon was already committed, and
 * undefined if the commit is not allowed. `promised` is the horizon that the calling leader had the
 * replicas promise. A higher promise in `state` means that a later leader has taken over.
 */
export function commitHorizon(
  state: HorizonState,
  horizon: Uint8Array,
  promised: Uint8Array,
): HorizonState | undefined {
  if (compareHorizons(horizon, state.committed) <= 0) return state;
  const mayDecide = compareHorizons(promised, state.promised) === 0;
  return mayDecide && compareHorizons(horizon, state.sealed) === 0
    ? { ...state, committed: horizon }
    : undefined;
}

/**
 * Returns the state after a seal is undone: the same object if `horizon` is not the undecided
 * horizon, and undefined if a later leader has taken over. `promised` is as in
 * {@link commitHorizon}.
 */
export function releaseHorizon(
  state: HorizonState,
  horizon: Uint8Array,
  promised: Uint8Array,
): HorizonState | undefined {
  if (compareHorizons(promised, state.promised) !== 0) return undefined;
  const isPending = isUndecided(state) && compareHorizons(horizon, state.sealed) === 0;
  return isPending ? { ...state, sealed: state.committed } : state;
}

/** Whether promised >= sealed >= committed. This holds in every valid state. */
export function isInOrder({ promised, sealed, committed }: HorizonState): boolean {
  return compareHorizons(promised, sealed) >= 0 && compareHorizons(sealed, committed) >= 0;
}

/** Whether the replica has sealed a horizon, and does not know yet whether it was committed. */
export function isUndecided({ sealed, committed }: Omit<HorizonState, 'promised'>): boolean {
  return compareHorizons(sealed, committed) > 0;
}

/**
 * Decides what to do with an undecided sealed horizon. `committed` is what each replica of the
 * partition had committed when it promised a higher horizon. After that promise no replica commits
 * the old one, so the result is final.
 */
export function decideSealedHorizon(
  sealed: Uint8Array,
  committed: readonly Uint8Array[],
): 'commit' | 'release' {
  return committed.some((horizon) => compareHorizons(horizon, sealed) >= 0) ? 'commit' : 'release';
}

/**
 * Returns the higher horizon of each step. A replica that is rebuilt from replicas in these two
 * states must adopt the result.
 */
export function mergeHorizons(a: HorizonState, b: HorizonState): HorizonState {
  return {
    promised: maxHorizon(a.promised, b.promised),
    sealed: maxHorizon(a.sealed, b.sealed),
    committed: maxHorizon(a.committed, b.committed),
  };
}

function maxHorizon(a: Uint8Array, b: Uint8Array): Uint8Array {
  return compareHorizons(a, b) >= 0 ? a : b;
}

export const HORIZON_STATE_BYTES = 3 * HORIZON_BYTES;

/** Writes 48 bytes: promised, sealed, committed. Zeros stand for no horizon. */
export function writeHorizons(state: HorizonState, out: Uint8Array, offset: number): void {
  out.fill(0, offset, offset + HORIZON_STATE_BYTES);
  out.set(state.promised, offset);
  out.set(state.sealed, offset + HORIZON_BYTES);
  out.set(state.committed, offset + 2 * HORIZON_BYTES);
}

/** Reads what {@link writeHorizons} wrote. Copies the bytes. */
export function readHorizons(bytes: Uint8Array, offset: number): HorizonState {
  return {
    promised: readHorizon(bytes, offset),
    sealed: readHorizon(bytes, offset + HORIZON_BYTES),
    committed: readHorizon(bytes, offset + 2 * HORIZON_BYTES),
  };
}

function readHorizon(bytes: Uint8Array, offset: number): Uint8Array {
  const horizon = new Uint8Array(bytes.subarray(offset, offset + HORIZON_BYTES));
  return horizon.every((byte) => byte === 0) ? NO_HORIZON : horizon;
}
