// Helps a get to see the earlier writes of its own connection (read-your-writes). `RecentWrites`
// covers writes that have been acknowledged, and `recordFromOwnWrite` those that were still in
// flight when the get started.

import { DEFAULT_MAX_DRIFT_MS, MAX_RETRY_AGE_MS } from '../../core/limits.js';
import type { Consistency } from '../../core/quorums/consistency.js';
import { decodeRecord, type RecordFields } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import type { CallOptions } from '../../io/messages/link.js';
import { RECENT_WRITES } from '../tuning.js';
import type { Stored } from '../ordering/key-order.js';

/**
 * The numbers in one slot: the key hash, 1 if a majority has the write, and the four fields of its
 * version.
 */
const FIELDS = 6;

/**
 * A direct-mapped cache of the versions that a connection wrote last. A write is acknowledged
 * before all replicas have it, so a read could miss it unless both use a majority.
 *
 * A key's hash determines its slot, and a later write of another key can evict it. If two keys have
 * the same hash, a read may be repeated needlessly, but its result is still correct.
 */
export class RecentWrites {
  /** Holds only numbers, so that it keeps no objects alive. An empty slot has the wall time 0. */
  readonly #slots = new Float64Array(RECENT_WRITES * FIELDS);

  add(keyHash: number, version: Version, level: Consistency): void {
    const slots = this.#slots;
    const at = slotOf(keyHash);
    const mayBeOlder = slots[at] === keyHash && (slots[at + 2] as number) >= version.wallMs;
    if (mayBeOlder && compareVersions(this.#versionAt(at), version) > 0) return;
    slots[at] = keyHash;
    slots[at + 1] = countsMajority(level) ? 1 : 0;
    slots[at + 2] = version.wallMs;
    slots[at + 3] = version.logical;
    slots[at + 4] = version.writerHi;
    slots[at + 5] = version.writerLo;
  }

  /** Returns the version of the key's last write if a read at `level` could miss it. */
  missableAt(
    keyHash: number,
    level: Consistency,
    clock: { wallMs(): number },
  ): Version | undefined {
    const at = slotOf(keyHash);
    if (this.#slots[at] !== keyHash) return undefined;
    if (this.#slots[at + 1] === 1 && countsMajority(level)) return undefined;
    const version = this.#versionAt(at);
    // An older write may be a delete whose tombstone has been collected. Every response would then
    // seem to miss it.
    return clock.wallMs() - version.wallMs < MAX_RETRY_AGE_MS ? version : undefined;
  }

  forget(keyHash: number): void {
    const at = slotOf(keyHash);
    if (this.#slots[at] === keyHash) this.#slots.fill(0, at, at + FIELDS);
  }

  clear(): void {
    this.#slots.fill(0);
  }

  #versionAt(at: number): Version {
    const slots = this.#slots;
    return {
      wallMs: slots[at + 2] as number,
      logical: (slots[at + 3] as number) | 0,
      writerHi: slots[at + 4] as number,
      writerLo: slots[at + 5] as number,
    };
  }
}

function slotOf(keyHash: number): number {
  return (keyHash & (RECENT_WRITES - 1)) * FIELDS;
}

/**
 * Returns the record of the connection's own write, for a read to return instead of an older
 * response. This is valid because the write took effect while the read was in flight, so the read
 * could have found it.
 *
 * Returns undefined if the read must be repeated instead: it needs a receipt, the write is on fewer
 * replicas than the read's level promises, a newer write hides it, or it is about to expire.
 */
export function recordInPlaceOfAnswer(
  { write, written }: Stored,
  read: CallOptions,
  wallMs: number,
): RecordFields | undefined {
  const { version, shadowedBy, expiresAtMs = Infinity } = written;
  if (read.receipt || shadowedBy !== undefined || !covers(write.options, read)) return undefined;
  if (expiresAtMs <= wallMs + DEFAULT_MAX_DRIFT_MS) return undefined;
  // Decode a copy, because a codec may expose the bytes and several reads may return them.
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
