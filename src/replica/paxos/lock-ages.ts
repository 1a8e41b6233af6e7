import { latin1Of } from '../../core/bytes.js';
import { isLockValue } from '../../core/paxos/lock-value.js';
import { decodeRecord, isPlainRecord, isTombstone } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import type { Clock } from '../../io/ports/clock.js';

/** The most locks that are remembered. Each takes about 300 bytes. */
const MAX_LOCKS = 16_384;
/** Ages are sent in 32 bits, which is 49 days. */
const MAX_AGE_MS = 0xffff_ffff;

interface HeldLock {
  /** The version of the lock's last change. */
  readonly changed: Version;
  /** On the monotonic clock. */
  readonly sinceMs: number;
}

/**
 * How long ago each lock was last changed.
 *
 * The holder of a lock renews it by changing its record. If the record has not changed for the
 * lock's time to live, another client may take the lock over (client/locks/lease.ts). A client that
 * has just started cannot know how long that was, but the replicas can: they remember when the last
 * change arrived.
 *
 * An age must never be too high, or a lock could have two holders. If it is too low, a client
 * only waits longer than needed. So the age counts from when this replica stored the change, not
 * from when others did. A LINEARIZABLE read may store the same lock under a new version; that is
 * no change.
 *
 * A lock that is not remembered has been on disk since {@link #othersSinceMs} at the latest. That
 * is the start of this process, or the time of the newest lock that had to make room. For this to
 * hold, every lock that a round stores must be reported here.
 */
export class LockAges {
  /** By key. */
  readonly #locks = new Map<string, HeldLock>();
  #othersSinceMs: number;

  constructor(
    private readonly clock: Clock,
    private readonly maxLocks = MAX_LOCKS,
  ) {
    this.#othersSinceMs = clock.monotonicMs();
  }

  /**
   * `record` is on disk now. Returns the age of its last change in whole ms; undefined if it is
   * no lock or was changed just now.
   */
  stored(key: Uint8Array, record: Uint8Array): number | undefined {
    // Locks are written by rounds only, and nearly all records are plain.
    if (isPlainRecord(record)) return undefined;
    if (isTombstone(record)) {
      if (this.#locks.size > 0) this.#locks.delete(latin1Of(key));
      return undefined;
    }
    const changed = changeOfLock(record);
    if (changed === undefined) return undefined;
    const name = latin1Of(key);
    const held = this.#locks.get(name);
    if (held !== undefined && compareVersions(held.changed, changed) === 0)
      return this.#ageOf(held) || undefined;
    this.#remember(name, { changed, sinceMs: this.clock.monotonicMs() });
    return undefined;
  }

  /** The age that {@link stored} would return for a proposed record, or 0. */
  peek(key: Uint8Array, record: Uint8Array): number {
    const held = this.#locks.size === 0 ? undefined : this.#locks.get(latin1Of(key));
    const changed = held && changeOfLock(record);
    return held && changed && compareVersions(held.changed, changed) === 0 ? this.#ageOf(held) : 0;
  }

  /** `record` was read while no batch was being written. The next round may store it again. */
  found(key: Uint8Array, record: Uint8Array): void {
    const changed = isPlainRecord(record) ? undefined : changeOfLock(record);
    if (changed === undefined) return;
    const name = latin1Of(key);
    if (this.#locks.has(name)) return;
    this.#remember(name, { changed, sinceMs: this.#othersSinceMs });
  }

  /** Forgets all locks, because the disk may have changes that were not reported here. */
  forget(): void {
    this.#locks.clear();
    this.#othersSinceMs = this.clock.monotonicMs();
  }

  #ageOf({ sinceMs }: HeldLock): number {
    return Math.min(Math.floor(this.clock.monotonicMs() - sinceMs), MAX_AGE_MS);
  }

  #remember(name: string, lock: HeldLock): void {
    // Deleted first, so that the Map stays in the order of changes.
    this.#locks.delete(name);
    this.#locks.set(name, lock);
    if (this.#locks.size <= this.maxLocks) return;
    const [oldest, { sinceMs }] = this.#locks.entries().next().value as [string, HeldLock];
    this.#locks.delete(oldest);
    this.#othersSinceMs = Math.max(this.#othersSinceMs, sinceMs);
  }
}

function changeOfLock(record: Uint8Array): Version | undefined {
  const fields = decodeRecord(record);
  if (fields === undefined || fields.tombstone || !isLockValue(fields.value)) return undefined;
  return fields.changed ?? fields.version;
}
