import { DEFAULT_MAX_DRIFT_MS, MAX_RETRY_AGE_MS } from '../../core/limits.js';
import type { Consistency } from '../../core/quorums/consistency.js';
import { decodeRecord, type RecordFields } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import type { CallOptions } from '../../io/messages/link.js';
import { RECENT_WRITES } from '../tuning.js';
import type { Stored } from './key-order.js';

/**
 * The versions that a connection has written last. A write is acknowledged before all replicas have
 * it, so a read could miss it unless both count a majority.
 *
 * A key has one slot, by its hash, and loses it to a later write of another key. If two keys have
 * the same hash, a read may ask a second time in vain. No result is wrong for that.
 */
export class RecentWrites {
  readonly #hashes = new Uint32Array(RECENT_WRITES);
  readonly #isOnMajority = new Uint8Array(RECENT_WRITES);
  readonly #versions = Array.from<Version | undefined>({ length: RECENT_WRITES });

  add(keyHash: number, version: Version, level: Consistency): void {
    const slot = keyHash & (RECENT_WRITES - 1);
    const held = this.#hashes[slot] === keyHash ? this.#versions[slot] : undefined;
    if (held !== undefined && compareVersions(held, version) > 0) return;
    this.#hashes[slot] = keyHash;
    this.#isOnMajority[slot] = countsMajority(level) ? 1 : 0;
    this.#versions[slot] = version;
  }

  /** The version of a write of the key that a read at `level` could miss. */
  missableAt(
    keyHash: number,
    level: Consistency,
    clock: { wallMs(): number },
  ): Version | undefined {
    const slot = keyHash & (RECENT_WRITES - 1);
    if (this.#hashes[slot] !== keyHash) return undefined;
    if (this.#isOnMajority[slot] === 1 && countsMajority(level)) return undefined;
    const version = this.#versions[slot];
    // The tombstone of an older delete may be gone, and then every answer would seem to miss it.
    return version && clock.wallMs() - version.wallMs < MAX_RETRY_AGE_MS ? version : undefined;
  }

  forget(keyHash: number): void {
    const slot = keyHash & (RECENT_WRITES - 1);
    if (this.#hashes[slot] === keyHash) this.#versions[slot] = undefined;
  }

  clear(): void {
    this.#versions.fill(undefined);
  }
}

/**
 * What a read may return in place of an older answer, without asking again. The write took effect
 * while the read was under way, so the read could have found it.
 *
 * Undefined if only a node can tell: the write is on fewer replicas than the read promises, a newer
 * one hides it, or it is about to expire.
 */
export function recordInPlaceOfAnswer(
  { write, written }: Stored,
  read: CallOptions,
  wallMs: number,
): RecordFields | undefined {
  const { version, shadowedBy, expiresAtMs = Infinity } = written;
  if (read.receipt || shadowedBy !== undefined || !covers(write.options, read)) return undefined;
  if (expiresAtMs <= wallMs + DEFAULT_MAX_DRIFT_MS) return undefined;
  // Of a copy: a codec may hand out the bytes themselves, and several reads may return them.
  return { ...(decodeRecord(Buffer.from(write.record)) as RecordFields), version };
}

/** Whether a write is on as many replicas as the result of a read must be. */
function covers(write: CallOptions, read: CallOptions): boolean {
  if (read.level === 'ONE' || read.level === 'LOCAL_ONE' || write.level === 'ALL') return true;
  if (read.level === 'QUORUM' || read.level === 'LINEARIZABLE') return countsMajority(write.level);
  return write.level === read.level && write.zone === read.zone;
}

function countsMajority(level: Consistency): boolean {
  return level === 'QUORUM' || level === 'LINEARIZABLE' || level === 'ALL';
}
