import { toLatin1 } from '../../core/bytes.js';
import { isLockValue } from '../../core/paxos/lock-value.js';
import {
  decodeRecord,
  isPlainRecord,
  isTombstone,
  valueOffsetOf,
} from '../../core/records/record.js';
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
 * Tracks the age of each client lock (a key with a lock value): how long ago it last changed on
 * this replica. The age is sent with the responses to Paxos accepts.
 *
 * A lock's holder renews it by changing its record. Once the age exceeds the lock's time to live,
 * another client may take the lock over (client/patterns/locks/lease.ts). A client that has just
 * started cannot measure the age itself, so it asks the replicas.
 *
 * An age must never be too high, or a lock could have two holders. If it is too low, a client only
 * waits longer than necessary. The age therefore counts from when this replica stored the change,
 * not from when others did. A LINEARIZABLE read may store the same lock under a new version, which
 * does not count as a change.
 *
 * Every lock that a Paxos round stores must be reported to `onStored`.
 */
export class LockAges {
  /** By key. */
  readonly #locks = new Map<string, TrackedLock>();
  /**
   * No lock that is missing from `#locks` has changed after this time. It begins as the start of
   * this process, and advances when locks are evicted or cleared.
   */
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
      // An age of 0 is reported as undefined.
      return this.#ageOf(tracked) || undefined;
    this.#track(name, { changeVersion, sinceMs: this.clock.monotonicMs() });
    return undefined;
  }

  /**
   * Returns the age that `record` would have if it were stored, without tracking anything. Returns
   * 0 unless `record` repeats the last change of a tracked lock.
   */
  peek(key: Uint8Array, record: Uint8Array): number {
    const tracked = this.#locks.size === 0 ? undefined : this.#locks.get(toLatin1(key));
    if (tracked === undefined) return 0;
    const changeVersion = decodeLockChange(record);
    if (changeVersion === undefined) return 0;
    return compareVersions(tracked.changeVersion, changeVersion) === 0 ? this.#ageOf(tracked) : 0;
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
  // Every record of a transaction or a round comes here, and few are locks.
  if (!isLockValue(record, valueOffsetOf(record))) return undefined;
  const fields = decodeRecord(record);
  // `changed` is set only if a round has rewritten the same value under a newer version.
  return fields?.changed ?? fields?.version;
}
