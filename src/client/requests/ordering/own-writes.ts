// Helps a get to see the earlier writes of its own connection (read-your-writes). `RecentWrites`
// handles writes that have been acknowledged, and `recordFromOwnWrite` handles writes that were
// still in flight when the get started.

import { DEFAULT_MAX_DRIFT_MS, MAX_RETRY_AGE_MS } from '../../../core/limits.js';
import type { Consistency } from '../../../core/quorums/consistency.js';
import { decodeRecord, type RecordFields } from '../../../core/records/record.js';
import { compareVersions, type Version } from '../../../core/records/version.js';
import type { CallOptions } from '../../../io/messages/link.js';
import { RECENT_WRITE_SLOTS } from '../../connection/tuning.js';
import type { CompletedWrite } from './key-order.js';

// Each slot of `RecentWrites` is a run of numbers, at these offsets.
const KEY_HASH = 0;
/** 1 if a majority of the replicas has the write, and otherwise 0. */
const IS_ON_MAJORITY = 1;
// The four parts of the write's version.
const WALL_MS = 2;
const LOGICAL = 3;
const WRITER_HI = 4;
const WRITER_LO = 5;
const SLOT_SIZE = 6;

/**
 * A direct-mapped cache of the versions that a connection wrote last. A write is acknowledged
 * before all replicas have it, so a read could miss the write unless both requests use a majority.
 *
 * A key's hash determines its slot, and a later write of another key can evict it. If two keys have
 * the same hash, a read may be repeated needlessly, but its result is still correct.
 */
export class RecentWrites {
  /** Holds only numbers, so that it keeps no objects alive. An empty slot has the wall time 0. */
  readonly #slots = new Float64Array(RECENT_WRITE_SLOTS * SLOT_SIZE);

  add(keyHash: number, version: Version, level: Consistency): void {
    const slots = this.#slots;
    const offset = slotOffsetOf(keyHash);
    // Keep a newer version of the same key. Comparing wall times first avoids an allocation.
    const mayBeOlder =
      slots[offset + KEY_HASH] === keyHash && (slots[offset + WALL_MS] as number) >= version.wallMs;
    if (mayBeOlder && compareVersions(this.#versionAt(offset), version) > 0) return;
    slots[offset + KEY_HASH] = keyHash;
    slots[offset + IS_ON_MAJORITY] = requiresMajority(level) ? 1 : 0;
    slots[offset + WALL_MS] = version.wallMs;
    slots[offset + LOGICAL] = version.logical;
    slots[offset + WRITER_HI] = version.writerHi;
    slots[offset + WRITER_LO] = version.writerLo;
  }

  /** Returns the version of the key's last write if a read at `level` could miss it. */
  findMissableVersion(
    keyHash: number,
    level: Consistency,
    clock: { wallMs(): number },
  ): Version | undefined {
    const offset = slotOffsetOf(keyHash);
    if (this.#slots[offset + KEY_HASH] !== keyHash) return undefined;
    if (this.#slots[offset + IS_ON_MAJORITY] === 1 && requiresMajority(level)) return undefined;
    const version = this.#versionAt(offset);
    // Ignore an old write. It may be a delete whose tombstone has been garbage collected, and every
    // response would then seem to miss it.
    return clock.wallMs() - version.wallMs < MAX_RETRY_AGE_MS ? version : undefined;
  }

  forget(keyHash: number): void {
    const offset = slotOffsetOf(keyHash);
    if (this.#slots[offset + KEY_HASH] === keyHash) this.#slots.fill(0, offset, offset + SLOT_SIZE);
  }

  clear(): void {
    this.#slots.fill(0);
  }

  #versionAt(offset: number): Version {
    const slots = this.#slots;
    return {
      wallMs: slots[offset + WALL_MS] as number,
      // `| 0` turns the array's float back into a small integer, as in all other versions.
      logical: (slots[offset + LOGICAL] as number) | 0,
      writerHi: slots[offset + WRITER_HI] as number,
      writerLo: slots[offset + WRITER_LO] as number,
    };
  }
}

function slotOffsetOf(keyHash: number): number {
  // The number of slots is a power of two, so the mask takes the hash modulo that number.
  return (keyHash & (RECENT_WRITE_SLOTS - 1)) * SLOT_SIZE;
}

/**
 * Returns the record of the connection's own write, for a read to return instead of an older
 * response. This is valid because the write took effect while the read was in flight, so the read
 * could have found it.
 *
 * Returns undefined if the read must be repeated instead, for one of these reasons:
 *
 * - The read needs a receipt (a report of which replicas responded).
 * - A newer write has shadowed the write.
 * - The write is on fewer replicas than the read's level promises.
 * - The value is about to expire.
 */
export function recordFromOwnWrite(
  { write, written }: CompletedWrite,
  read: CallOptions,
  wallMs: number,
): RecordFields | undefined {
  const { version, shadowedBy, expiresAtMs = Infinity } = written;
  if (read.receipt || shadowedBy !== undefined || !satisfiesReadLevel(write.options, read))
    return undefined;
  // The node's clock decides what has expired, and it may be ahead of ours by the allowed drift.
  if (expiresAtMs <= wallMs + DEFAULT_MAX_DRIFT_MS) return undefined;
  // Decode a copy, because a codec may expose the bytes and several reads may return them.
  return { ...(decodeRecord(Buffer.from(write.record)) as RecordFields), version };
}

/** Whether a write is on as many replicas as the result of a read must be. */
function satisfiesReadLevel(write: CallOptions, read: CallOptions): boolean {
  if (read.level === 'ONE' || read.level === 'LOCAL_ONE' || write.level === 'ALL') return true;
  if (read.level === 'QUORUM' || read.level === 'LINEARIZABLE')
    return requiresMajority(write.level);
  return write.level === read.level && write.zone === read.zone;
}

function requiresMajority(level: Consistency): boolean {
  return level === 'QUORUM' || level === 'LINEARIZABLE' || level === 'ALL';
}
