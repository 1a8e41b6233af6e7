// The state transitions of tombstone garbage collection on one replica of a partition.
// maintenance/tombstones runs the protocol. A record's *header* is its digest, flags and version,
// and its *head* also includes its expiry time.

import { NO_BYTES } from '../bytes.js';
import { expiryOf, hasExpiry, hasIntent, isHead, isTombstone, VERSION_OFFSET } from './record.js';
import {
  compareBytesAt,
  readVersion,
  readWallMs,
  VERSION_BYTES,
  ZERO_VERSION,
  type Version,
} from './version.js';

/**
 * Tombstones must eventually be dropped, or they would fill the disk. But if one replica drops a
 * tombstone while another still holds the deleted record, anti-entropy copies the record back, and
 * the delete is undone. So the replicas of each partition agree on a *horizon*: a version up to
 * which they drop tombstones together. There are three steps. Each must be on the disk of every
 * replica before the next begins.
 *
 * 1. *Promised*: replicas reject new writes at or below the horizon. They still accept *copies*
 *    (existing records that another replica sends), so anti-entropy can make them equal. Each
 *    replica responds with its *mark*, a counter that changes with every such copy.
 * 2. *Sealed*, after a comparison has found no difference below the horizon: replicas reject copies
 *    as well. Each checks that its mark has not changed since the promise. From now on, all
 *    replicas hold the same records at or below the horizon, or newer ones.
 * 3. *Committed*, once all have sealed it: the horizon *hides* tombstones, and records that expired
 *    before it: they count as absent, and are dropped. A key without a record counts as deleted at
 *    the horizon. Copies below it are accepted again, but only from replicas that have committed it
 *    too.
 *
 * Without the seal, a copy could reach one replica after the comparison and before the commit. A
 * client could read it there, and later find it missing on the others.
 *
 * As in any two-phase commit (Gray 1978), a sealed horizon stays undecided while the node that
 * leads the protocol is down. The next leader first has all replicas promise a higher horizon,
 * after which none can commit the old one. If any replica has committed it by then, all commit it.
 * Otherwise all release it.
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
 * Whether the version of a record or header is at or below the horizon. False if there is no
 * horizon.
 */
export function isAtOrBelow(header: Uint8Array, horizon: Uint8Array): boolean {
  return (
    horizon.length !== 0 && compareBytesAt(header, VERSION_OFFSET, horizon, 0, HORIZON_BYTES) <= 0
  );
}

/**
 * Whether a committed horizon hides this record. It hides tombstones at or below it, and records
 * there that expired before it. Takes a record or its head. A header lacks the expiry time, so its
 * record counts as not expired. A record with a transaction's intent is never hidden.
 *
 * An expiry tombstone, which replaces an expired value, is hidden at the same horizon as that
 * value. If it were dropped earlier, a replica that still has the value would copy it back.
 */
export function isHidden(head: Uint8Array, horizon: Uint8Array): boolean {
  if (!isAtOrBelow(head, horizon) || hasIntent(head)) return false;
  if (!hasExpiry(head)) return isTombstone(head);
  return isHead(head) && (expiryOf(head) as number) <= readWallMs(horizon, 0);
}

/**
 * Whether to reject a copied record because its version is at or below the sealed horizon. Such a
 * copy is accepted only if its source has committed a horizon at least as high, and has therefore
 * already dropped what the horizon hides.
 */
export function refusesCopy(
  state: HorizonState,
  head: Uint8Array,
  sourceHorizon: Uint8Array,
): boolean {
  return isAtOrBelow(head, state.sealed) && compareHorizons(sourceHorizon, state.sealed) < 0;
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
 * undefined if that is not allowed. `promised` is the horizon that the calling leader had the
 * replicas promise. If a later leader has raised the promise, the call is not allowed.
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
 * The state after a seal is released. Returns the same object if it was not sealed, and undefined
 * if that is not allowed.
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

/** Whether no step is ahead of the one before it. This holds in every valid state. */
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
