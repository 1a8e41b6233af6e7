// Decides when a write gets a new version. A version can be rejected or become outdated while its
// write waits or is retried. But replacing the version is not always safe: the write could be
// applied twice, or overwrite a later write.

import type { ErrorCode } from '../../core/errors.js';
import type { Version } from '../../core/records/version.js';

/**
 * An occasion to replace a write's version: the connection's first handshake, the end of a wait for
 * earlier writes of the key or for a permit, the news that the coordinator holds a newer version
 * (`outdated`), or a retry after the error with that code.
 */
export type VersionEvent =
  'connected' | 'waited-for-key' | 'waited-for-permit' | 'outdated' | ErrorCode;

export interface VersionState {
  /** Whether this is a write, and none of its attempts has taken effect or still can. */
  readonly fresh: boolean;
  /** Whether a caller supplied the version, or has seen it in an error. */
  readonly isVersionExposed: boolean;
  readonly isLinearizable: boolean;
  /** Whether this is a LINEARIZABLE write of one key, rather than a commit. */
  readonly isLinearWrite: boolean;
  /** Whether the version is too old only because of a delay, rather than a wrong clock. */
  readonly wasOnlyDelayed: boolean;
  /** A version just below that of a later write of the key, if one has been sent. */
  readonly belowLaterWrite?: Version | undefined;
}

/**
 * - `keep`: the version stays.
 * - `keep-at-any-age`: the version stays, and nodes must no longer reject it for its age.
 * - `renew`: the write gets a new version from the clock.
 * - A `Version`: the write gets this version, which nodes must not reject for its age either.
 */
export type NextVersion = 'keep' | 'keep-at-any-age' | 'renew' | Version;

/** Decides which version a write has after `event`. No other code may replace a version. */
export function nextVersion(event: VersionEvent, write: VersionState): NextVersion {
  // With a new version, this write would overwrite later writes from the same caller.
  if (event === 'CLOCK_DRIFT' && write.wasOnlyDelayed) return 'keep-at-any-age';
  // With two versions, the write could be applied twice.
  if (!write.fresh || write.isVersionExposed) return 'keep';

  // The version came from the unverified local clock.
  if (event === 'connected') return 'renew';
  if (!write.isLinearizable) {
    // The writes that this one waited for may have taken effect at a higher version than its own.
    if (event === 'waited-for-key') return 'renew';
    // A later write of the key must win, so stay below its version. The older version makes the
    // value expire early, which is harmless because the later write overwrites it.
    return event === 'CLOCK_DRIFT' || event === 'outdated'
      ? (write.belowLaterWrite ?? 'renew')
      : 'keep';
  }
  if (event === 'CLOCK_DRIFT') return 'renew';
  // REFUSED means that the version is too low. Either the key's deduplication table no longer
  // reaches back to the version, or the key holds a non-LINEARIZABLE write from a clock that is
  // ahead of ours.
  if (event === 'REFUSED') return write.wasOnlyDelayed ? 'keep-at-any-age' : 'renew';
  // Each key has a minimum version for LINEARIZABLE requests (its floor). While this write waited,
  // a write at another level may have raised that minimum.
  const hasWaited = event === 'waited-for-permit' || event === 'OVERLOADED';
  return hasWaited && write.isLinearWrite ? 'renew' : 'keep';
}
