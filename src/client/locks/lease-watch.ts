import { compareVersions, type Version } from '../../core/records/version.js';
import type { Entry, ReadOptions } from '../options.js';
import { lockAgeOf, type LeaseKv, type LeaseRecord } from './lease-record.js';
import type { Connection } from '../connection.js';
import { LeaseFeed } from './lease-feed.js';
import { LOOK_MS } from './lease-turns.js';

/**
 * Finds out when a lease is over: when its record has not changed for its whole `ttlMs`.
 *
 * No two machines' wall clocks agree, so none is used. Replicas report for how long the record had
 * been unchanged at the first look. Nodes of earlier releases do not, and then the time counts from
 * the first look.
 *
 * The holder starts counting before it sends the record, and counts only nine tenths of the time.
 * So as long as monotonic clocks run at the same speed within a tenth, no other client takes a
 * lease that its holder still relies on.
 */
export class LeaseWatch {
  #version: Version | undefined;
  #overAtMs = Infinity;
  /** Undefined if the lease was last seen free or over. */
  #holder: string | undefined;
  #feed: LeaseFeed | undefined;

  constructor(
    private readonly kv: LeaseKv,
    private readonly connection: Connection,
    private readonly key: string,
  ) {}

  /** When the lease that was last seen is over, unless it is renewed. Infinity if none was held. */
  get overAtMs(): number {
    return this.#holder === undefined ? Infinity : this.#overAtMs;
  }

  /** Reads the record; undefined if the lease is free. */
  look(
    options: Pick<ReadOptions, 'signal' | 'timeoutMs'>,
  ): Promise<Entry<LeaseRecord> | undefined> {
    // After the first look the version shows whether the record has changed.
    const lockAge = this.#version === undefined;
    this.#holder = undefined;
    return this.kv.getEntry(this.key, { ...options, consistency: 'LINEARIZABLE', lockAge });
  }

  /** Whether the lease is over. `found` must have been read just now. */
  isOver(found: Entry<LeaseRecord>): boolean {
    const { version, value } = found;
    const nowMs = this.connection.nowMs();
    if (this.#version === undefined || compareVersions(version, this.#version) !== 0) {
      this.#version = version;
      this.#overAtMs = Infinity;
    }
    this.#overAtMs = Math.min(this.#overAtMs, nowMs + value.ttlMs - lockAgeOf(found));
    this.#holder = nowMs >= this.#overAtMs ? undefined : value.holder;
    return this.#holder === undefined;
  }

  /** Waits until the lease may be free or over, or may have another holder. */
  async changed(signal: AbortSignal): Promise<void> {
    const { connection } = this;
    const feed = (this.#feed ??= new LeaseFeed(this.kv, connection, this.key));
    const pollAtMs = connection.nowMs() + connection.spread(LOOK_MS);
    const holder = this.#holder;
    while (!signal.aborted) {
      const untilMs = Math.min(this.overAtMs, Math.max(pollAtMs, feed.liveUntilMs));
      const waitMs = Math.ceil(untilMs - connection.nowMs());
      if (waitMs <= 0) break;
      const state = await feed.next(this.#version, waitMs, signal);
      if (state === 'free') break;
      if (state === undefined) continue;
      if (this.isOver(state) || this.#holder !== holder) break;
    }
  }

  close(): void {
    this.#feed?.close();
  }
}
