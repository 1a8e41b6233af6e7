import { DEFAULT_MAX_DRIFT_MS, MAX_RETRY_AGE_MS } from '../../core/limits.js';
import type { Consistency } from '../../core/quorums/consistency.js';
import { decodeRecord, type RecordFields } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import type { CallOptions } from '../../io/messages/link.js';
import { RECENT_WRITES } from '../tuning.js';
import type { Stored } from '../ordering/key-order.js';

/** A slot has the key's hash, whether a majority has the write, and four numbers of its version. */
const FIELDS = 6;

/**
 * The versions that a connection has written last. A write is acknowledged before all replicas have
 * it, so a read could miss it unless both count a majority.
 *
 * A key has one slot, by its hash, and loses it to a later write of another key. If two keys have
 * the same hash, a read may ask a second time in vain. No result is wrong for that.
 */
export class RecentWrites {
  /** Numbers only, so that nothing of a write outlives it. A slot without a write has the time 0. */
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

  /** The version of a write of the key that a read at `level` could miss. */
  missableAt(
    keyHash: number,
    level: Consistency,
    clock: { wallMs(): number },
  ): Version | undefined {
    const at = slotOf(keyHash);
    if (this.#slots[at] !== keyHash) return undefined;
    if (this.#slots[at + 1] === 1 && countsMajority(level)) return undefined;
    const version = this.#versionAt(at);
    // The tombstone of an older delete may be gone, and then every answer would seem to miss it.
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
 * What a read may return in place of an older answer, without asking again. The write took effect
 * while the read was in flight, so the read could have found it.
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
  // Decodes a copy: a codec may hand out the bytes themselves, and several reads may return them.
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
