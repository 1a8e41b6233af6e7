// The in-memory set of keys whose records on this replica are known to be corrupt. Reads and scans
// add keys to it, and maintenance/record-repair.ts repairs them from other replicas.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import { toLatin1 } from '../../core/bytes.js';
import type { Clock } from '../../io/ports/clock.js';
import type { ReplicaFailure, ReplicaPage } from '../../io/messages/peer.js';
import { CORRUPT } from '../failure.js';

const MAX_KEYS = 10_000;
/**
 * Is added to deadlines, because a coordinator may wait a little longer than the deadline that this
 * replica sees. Nodes shorten each deadline to leave time for the response, and clocks run at
 * slightly different rates. One second covers both: it exceeds 1% of the maximum request duration.
 */
const DEADLINE_MARGIN_MS = 1_000;

/** A key whose record on disk is damaged. */
export interface CorruptKey {
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  /**
   * The monotonic time by which every request that this replica responded to before it found the
   * damage has passed its deadline. The repair waits until then.
   */
  readonly responsesExpireAtMs: number;
  /** Whether the damage masks the record, so that a read finds an intact older one, or none. */
  readonly isHidden: boolean;
}

/**
 * The replica neither serves nor stores these keys until they are repaired. The set is bounded.
 * Keys that do not fit are detected again after some have been repaired.
 *
 * A repair may have to wait. Suppose that n1 acknowledges a write, loses it to corruption,
 * and repairs the key from n2, which the write has not reached yet. The coordinator would still
 * count n1 toward its quorum, until the write's deadline. So this class tracks the latest deadline
 * of all calls, and tells the repair to wait until then (`responsesExpireAtMs`).
 */
export class CorruptKeys {
  readonly #keys = new Map<string, CorruptKey>();
  #latestDeadlineMs: number;
  /** How many keys have been repaired. */
  repaired = 0;

  constructor(
    private readonly clock: Clock,
    private readonly maxRequestMs: number,
  ) {
    // The deadlines of calls from before this process started are unknown, so assume the worst.
    this.#latestDeadlineMs = clock.monotonicMs() + maxRequestMs;
  }

  get size(): number {
    return this.#keys.size;
  }

  /** Whether the set is at its limit, so that there may be more corrupt keys than it lists. */
  get isFull(): boolean {
    return this.#keys.size >= MAX_KEYS;
  }

  /** Records the deadline of a call, until which its response may be counted. */
  recordDeadline(deadlineMs: number): void {
    if (deadlineMs > this.#latestDeadlineMs) this.#latestDeadlineMs = deadlineMs;
  }

  /** Returns a rejection if the key is listed, even if the disk returns an intact record again. */
  check(key: Uint8Array): ReplicaFailure | undefined {
    return this.#keys.size > 0 && this.#keys.has(toLatin1(key)) ? CORRUPT : undefined;
  }

  /** Returns the scan page with the listed keys moved from its `entries` to its `corrupt` list. */
  flagCorruptEntries(page: ReplicaPage): ReplicaPage {
    if (this.#keys.size === 0) return page;
    const corruptEntries = page.entries.filter(({ key }) => this.check(key) !== undefined);
    if (corruptEntries.length === 0) return page;
    const entries = page.entries.filter((entry) => !corruptEntries.includes(entry));
    // An entry that comes from a committed stage may have a key that the page already lists as
    // corrupt. Do not list that key twice.
    const listed = new Set(page.corrupt.map(toLatin1));
    const added = corruptEntries.map(({ key }) => key).filter((key) => !listed.has(toLatin1(key)));
    return { ...page, entries, corrupt: [...page.corrupt, ...added] };
  }

  isHidden(key: Uint8Array): boolean {
    return this.#keys.get(toLatin1(key))?.isHidden === true;
  }

  /** Lists a key, unless the set is full. For `isHidden`, see {@link CorruptKey.isHidden}. */
  add(key: Uint8Array, keyHash: KeyHash, isHidden = false): void {
    const mapKey = toLatin1(key);
    if (this.isFull || this.#keys.has(mapKey)) return;
    // No request lasts longer than `maxRequestMs`, whatever deadline its call stated.
    const maxDeadlineMs = this.clock.monotonicMs() + this.maxRequestMs;
    const responsesExpireAtMs =
      Math.min(this.#latestDeadlineMs, maxDeadlineMs) + DEADLINE_MARGIN_MS;
    this.#keys.set(mapKey, { key: Uint8Array.from(key), keyHash, responsesExpireAtMs, isHidden });
  }

  /** Removes a key that has been repaired. */
  delete(key: Uint8Array): void {
    if (this.#keys.delete(toLatin1(key))) this.repaired += 1;
  }

  list(): readonly CorruptKey[] {
    return [...this.#keys.values()];
  }

  clear(): void {
    this.#keys.clear();
  }
}
