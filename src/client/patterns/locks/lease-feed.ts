import type { Entry } from '../../api/types/options.js';
import type { Connection } from '../../connection/connection.js';
import type { Change } from '../../api/types/watches.js';
import type { LeaseKv, LeaseRecord } from './lease-record.js';
import { compareVersions, type Version } from '../../../core/records/version.js';

/** A watch that has delivered no event for this long is no longer trusted to report changes. */
const TRUST_DURATION_MS = 5_000;

/**
 * Watches the key of a lock or election (a lease), for its holder or for an observer. Events are
 * only a cue to check the key: a linearizable request decides who holds the lease. If the watch
 * fails, callers therefore fall back to polling.
 */
export class LeaseFeed {
  readonly #changes: AsyncIterator<Change<LeaseRecord>>;
  /** The event that has arrived but that `next` has not consumed yet. */
  #pendingChange: Change<LeaseRecord> | undefined;
  /** Aborted to wake `next` when an event arrives. */
  #arrived = new AbortController();
  /**
   * Whether an event is being awaited. Stays true after the watch has ended, so that it is not read
   * again.
   */
  #isFetching = false;
  #lastEventAtMs = -Infinity;
  /** Whether the previous event was a `reset`, with which the watch starts over. */
  #wasReset = false;

  constructor(
    kv: LeaseKv,
    private readonly connection: Connection,
    key: string,
  ) {
    this.#changes = kv.watch({ key })[Symbol.asyncIterator]();
  }

  /**
   * The monotonic time until which the watch is trusted to report changes, so that polling is
   * unnecessary.
   */
  get trustedUntilMs(): number {
    return this.#lastEventAtMs + TRUST_DURATION_MS;
  }

  /**
   * Waits for the next event. Returns the lease's record if it is newer than `knownVersion`, or
   * 'free' if the key no longer exists. Returns undefined if `waitMs` elapses or the event shows no
   * new state.
   */
  async next(
    knownVersion: Version | undefined,
    waitMs: number,
    signal: AbortSignal,
  ): Promise<Entry<LeaseRecord> | 'free' | undefined> {
    if (this.#pendingChange === undefined) {
      if (!this.#isFetching) void this.#fetchNextChange();
      await this.connection.pause(waitMs, signal, this.#arrived.signal);
    }
    const change = this.#pendingChange;
    if (change === undefined) return undefined;
    this.#pendingChange = undefined;
    const wasReset = this.#wasReset;
    this.#wasReset = change.type === 'reset';
    if (change.type === 'reset') return undefined;
    // After a reset, the watch delivers the key again if it exists, and then a `resolved` event,
    // which says that it is up to date. A `resolved` directly after a reset means that the key is
    // absent.
    if (change.type === 'resolved') return wasReset ? 'free' : undefined;
    if (knownVersion !== undefined && compareVersions(change.version, knownVersion) <= 0)
      return undefined;
    return change.type === 'put' ? change : 'free';
  }

  close(): void {
    void this.#changes.return?.();
  }

  async #fetchNextChange(): Promise<void> {
    this.#isFetching = true;
    this.#arrived = new AbortController();
    const next = await this.#changes.next().catch(() => undefined);
    if (next === undefined || next.done === true) {
      this.#lastEventAtMs = -Infinity;
      return;
    }
    this.#isFetching = false;
    this.#pendingChange = next.value;
    this.#lastEventAtMs = this.connection.nowMs();
    this.#arrived.abort('arrived');
  }
}
