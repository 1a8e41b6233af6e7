import { toLatin1 } from '../../core/bytes.js';
import { isLockValue } from '../../core/paxos/lock-value.js';
import { decodeRecord, isPlainRecord, isTombstone } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import type { Clock } from '../../io/ports/clock.js';

/** The maximum number of tracked locks. Each takes about 300 bytes. */
const MAX_LOCKS = 16_384;
/** Ages are sent in 32 bits, which is 49 days. */
const MAX_AGE_MS = 0xffff_ffff;

interface TrackedLock {
  /** The version of the lock's last change. */
  readonly changeVersion: Version;
  /** When this replica stored that change, on the monotonic clock. */
  readonly sinceMs: number;
}

/**
 * Tracks how long ago each client lock (a key with a lock value) last changed on this replica. The
 * age is sent with the responses to Paxos accepts.
 *
 * A lock's holder renews it by changing its record. If the record has not changed for the lock's
 * time to live, another client may take the lock over (client/locks/lease.ts). A client that has
 * just started cannot know how long that has been, but the replicas remember when the last change
 * arrived.
 *
 * An age must never be too high, or a lock could have two holders. If it is too low, a client only
 * waits longer than necessary. The age therefore counts from when this replica stored the change,
 * not from when others did. A LINEARIZABLE read may store the same lock under a new version, which
 * does not count as a change.
 *
 * An untracked lock has been on disk since {@link #untrackedSinceMs} at the latest. That is the
 * start of this process, or the time of the newest evicted lock. For this to hold, every lock that
 * a Paxos round stores must be reported here.
 */
export class LockAges {
  /** By key. */
  readonly #locks = new Map<string, TrackedLock>();
  #untrackedSinceMs: number;

  constructor(
    private readonly clock: Clock,
    private readonly maxLocks = MAX_LOCKS,
  ) {
    this.#untrackedSinceMs = clock.monotonicMs();
  }

  /**
   * Reports that `record` is now on disk. Returns the age of its last change in whole ms, or
   * undefined if it is not a lock or has only just changed.
   */
  onStored(key: Uint8Array, record: Uint8Array): number | undefined {
    // Fast path: only Paxos rounds write locks, and nearly all records come from plain writes.
    if (isPlainRecord(record)) return undefined;
    if (isTombstone(record)) {
      if (this.#locks.size > 0) this.#locks.delete(toLatin1(key));
      return undefined;
    }
    const changeVersion = decodeLockChange(record);
    if (changeVersion === undefined) return undefined;
    const name = toLatin1(key);
    const tracked = this.#locks.get(name);
    if (tracked !== undefined && compareVersions(tracked.changeVersion, changeVersion) === 0)
      return this.#ageOf(tracked) || undefined;
    this.#track(name, { changeVersion, sinceMs: this.clock.monotonicMs() });
    return undefined;
  }

  /**
   * Like {@link onStored} for a record that is only proposed: it changes nothing, and returns 0
   * instead of undefined.
   */
  peek(key: Uint8Array, record: Uint8Array): number {
    const tracked = this.#locks.size === 0 ? undefined : this.#locks.get(toLatin1(key));
    const changed = tracked && decodeLockChange(record);
    return tracked && changed && compareVersions(tracked.changeVersion, changed) === 0
      ? this.#ageOf(tracked)
      : 0;
  }

  /**
   * Starts tracking a lock that a Paxos prepare has read from disk. The round may store the same
   * lock again, which would otherwise look like a change.
   */
  onRead(key: Uint8Array, record: Uint8Array): void {
    const changeVersion = isPlainRecord(record) ? undefined : decodeLockChange(record);
    if (changeVersion === undefined) return;
    const name = toLatin1(key);
    if (this.#locks.has(name)) return;
    this.#track(name, { changeVersion, sinceMs: this.#untrackedSinceMs });
  }

  /** Forgets all locks, because the disk may have changes that were not reported here. */
  clear(): void {
    this.#locks.clear();
    this.#untrackedSinceMs = this.clock.monotonicMs();
  }

  #ageOf({ sinceMs }: TrackedLock): number {
    return Math.min(Math.floor(this.clock.monotonicMs() - sinceMs), MAX_AGE_MS);
  }

  #track(name: string, lock: TrackedLock): void {
    // Delete first, so that the Map stays ordered by time of change.
    this.#locks.delete(name);
    this.#locks.set(name, lock);
    if (this.#locks.size <= this.maxLocks) return;
    const [oldest, { sinceMs }] = this.#locks.entries().next().value as [string, TrackedLock];
    this.#locks.delete(oldest);
    this.#untrackedSinceMs = Math.max(this.#untrackedSinceMs, sinceMs);
  }
}

/** Returns the version of the lock's last change, or undefined if the record is not a lock. */
function decodeLockChange(record: Uint8Array): Version | undefined {
  const fields = decodeRecord(record);
  if (fields === undefined || fields.tombstone || !isLockValue(fields.value)) return undefined;
  return fields.changed ?? fields.version;
}
