import { compareVersions, type Version } from '../../../core/records/version.js';
import type { Entry, ReadOptions } from '../../api/types/options.js';
import { lockAgeOf } from '../../requests/lock-age.js';
import type { LeaseKv, LeaseRecord } from './lease-record.js';
import type { Connection } from '../../connection/connection.js';
import { LeaseFeed } from './lease-feed.js';
import { LEASE_POLL_MS } from './lease-fairness.js';

/**
 * Tracks a lock or leadership (a lease) that another client holds, on behalf of a waiter or an
 * election observer. The caller repeats {@link read}, {@link observeAndTestExpiry} and
 * {@link waitForChange}.
 *
 * A lease has expired when its record has not changed for a full `ttlMs`. Wall clocks differ
 * between machines, so none is used. On the first read, the replicas report how long the record has
 * been unchanged. If they do not know, the time counts from that read.
 *
 * The holder always gives up its lease before an observer sees it expire. The holder starts
 * counting before it sends the record, and relies on only 90% of the TTL. This is safe as long as
 * the rates of monotonic clocks differ by less than 10%.
 */
export class LeaseObserver {
  /** The version of the last seen record. A renewal changes it, which restarts the TTL. */
  #version: Version | undefined;
  #expiresAtMs = Infinity;
  /** The last seen holder. Undefined if the lease was free or expired. */
  #holder: string | undefined;
  #feed: LeaseFeed | undefined;

  constructor(
    private readonly kv: LeaseKv,
    private readonly connection: Connection,
    private readonly key: string,
  ) {}

  /**
   * The monotonic time at which the last seen lease expires unless it is renewed. Infinity if
   * nobody held it.
   */
  get expiresAtMs(): number {
    return this.#holder === undefined ? Infinity : this.#expiresAtMs;
  }

  /**
   * Reads the record, and forgets the last seen holder. Returns undefined if the lease is free.
   * Otherwise pass the result to {@link observeAndTestExpiry}.
   */
  read(
    options: Pick<ReadOptions, 'signal' | 'timeoutMs'>,
  ): Promise<Entry<LeaseRecord> | undefined> {
    // Only the first read asks for the record's age, which `lockAgeOf` later returns. After that,
    // the version shows whether it has changed.
    const lockAge = this.#version === undefined;
    this.#holder = undefined;
    return this.kv.getEntry(this.key, { ...options, consistency: 'LINEARIZABLE', lockAge });
  }

  /** Records `found`, which must have just been read. Returns true if the lease has expired. */
  observeAndTestExpiry(found: Entry<LeaseRecord>): boolean {
    const { version, value } = found;
    const nowMs = this.connection.nowMs();
    if (this.#version === undefined || compareVersions(version, this.#version) !== 0) {
      this.#version = version;
      this.#expiresAtMs = Infinity;
    }
    // Seeing the same version again must not postpone the expiry, so the earlier estimate is kept.
    this.#expiresAtMs = Math.min(this.#expiresAtMs, nowMs + value.ttlMs - lockAgeOf(found));
    this.#holder = nowMs >= this.#expiresAtMs ? undefined : value.holder;
    return this.#holder === undefined;
  }

  /**
   * Waits until the lease may have been released, expired or changed holders. Relies on a watch of
   * the key, and returns after a poll interval if the watch is not working.
   */
  async waitForChange(signal: AbortSignal): Promise<void> {
    const { connection } = this;
    const feed = (this.#feed ??= new LeaseFeed(this.kv, connection, this.key));
    const pollAtMs = connection.nowMs() + connection.jitterMs(LEASE_POLL_MS);
    const previousHolder = this.#holder;
    while (!signal.aborted) {
      // Wait until the lease expires, but no longer than the next poll. While the watch is trusted
      // to report changes, the poll is postponed.
      const untilMs = Math.min(this.expiresAtMs, Math.max(pollAtMs, feed.trustedUntilMs));
      const waitMs = Math.ceil(untilMs - connection.nowMs());
      if (waitMs <= 0) break;
      const state = await feed.next(this.#version, waitMs, signal);
      if (state === 'free') break;
      // The wait ended without a new record.
      if (state === undefined) continue;
      const hasExpired = this.observeAndTestExpiry(state);
      if (hasExpired || this.#holder !== previousHolder) break;
    }
  }

  close(): void {
    this.#feed?.close();
  }
}
