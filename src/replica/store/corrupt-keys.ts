import { latin1Of } from '../../core/bytes.js';
import type { Clock } from '../../io/ports/clock.js';
import type { ReplicaFailure, ReplicaPage } from '../../io/messages/peer.js';
import { CORRUPT } from '../failure.js';

const MAX_KEYS = 10_000;
/**
 * Added to deadlines. A node shortens the deadline of a call that it receives, to leave time for
 * the answer, and clocks run at slightly different speeds. This covers both: it is more than a
 * hundredth of the longest request.
 */
const SPARE_MS = 1_000;

/** A key whose record on disk is damaged. */
export interface CorruptKey {
  readonly key: Uint8Array;
  readonly keyHash: number;
  /**
   * On the monotonic clock. From then on, no coordinator counts an earlier answer of this replica
   * about the key.
   */
  readonly uncountedFromMs: number;
  /** The disk shows an older record or none, which looks intact. */
  readonly isHidden: boolean;
}

/**
 * The keys with damaged records. The replica neither answers nor stores anything for them until
 * they are repaired. Their number is bounded. If there are more, they are found again after some
 * are repaired.
 *
 * A repair may have to wait until no coordinator can count an earlier answer of this replica
 * about the key. An answer counts until the deadline of its request, so the latest deadline of
 * all calls is kept. For calls of an earlier process it is the time of the longest request.
 */
export class CorruptKeys {
  readonly #keys = new Map<string, CorruptKey>();
  #latestDeadlineMs: number;
  /** How many keys have been repaired. */
  repaired = 0;

  constructor(
    private readonly clock: Clock,
    private readonly longestRequestMs: number,
  ) {
    this.#latestDeadlineMs = clock.monotonicMs() + longestRequestMs;
  }

  get size(): number {
    return this.#keys.size;
  }

  /** There may be more damaged keys than are remembered. */
  get isFull(): boolean {
    return this.#keys.size >= MAX_KEYS;
  }

  /** Notes the deadline of a call, until which its answer may be counted. */
  taking(deadlineMs: number): void {
    if (deadlineMs > this.#latestDeadlineMs) this.#latestDeadlineMs = deadlineMs;
  }

  /**
   * Why calls for the key are refused; undefined if they are not. A damaged key is refused even
   * if the disk returns its record again.
   */
  check(key: Uint8Array): ReplicaFailure | undefined {
    return this.#keys.size > 0 && this.#keys.has(latin1Of(key)) ? CORRUPT : undefined;
  }

  /** Moves the entries of keys that are known to be damaged to the page's `corrupt`. */
  checkPage(page: ReplicaPage): ReplicaPage {
    if (this.#keys.size === 0) return page;
    const found = page.entries.filter(({ key }) => this.check(key) !== undefined);
    if (found.length === 0) return page;
    const entries = page.entries.filter((entry) => !found.includes(entry));
    return { ...page, entries, corrupt: [...page.corrupt, ...found.map(({ key }) => key)] };
  }

  isHidden(key: Uint8Array): boolean {
    return this.#keys.get(latin1Of(key))?.isHidden === true;
  }

  add(key: Uint8Array, keyHash: number, isHidden = false): void {
    const name = latin1Of(key);
    if (this.isFull || this.#keys.has(name)) return;
    const longestMs = this.clock.monotonicMs() + this.longestRequestMs;
    const uncountedFromMs = Math.min(this.#latestDeadlineMs, longestMs) + SPARE_MS;
    this.#keys.set(name, { key: Uint8Array.from(key), keyHash, uncountedFromMs, isHidden });
  }

  /** The key has been repaired. */
  delete(key: Uint8Array): void {
    if (this.#keys.delete(latin1Of(key))) this.repaired += 1;
  }

  list(): readonly CorruptKey[] {
    return [...this.#keys.values()];
  }

  clear(): void {
    this.#keys.clear();
  }
}
