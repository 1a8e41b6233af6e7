import { MAX_RETRY_AGE_MS } from '../../core/limits.js';
import { KeyWindows, type Permit } from '../../core/load/window.js';
import type { Version } from '../../core/records/version.js';
import { KEY_WINDOW } from '../tuning.js';

/** The fields of a LINEARIZABLE write that {@link OpenWrites} needs. */
export interface KeyWrite {
  readonly keyHash: number;
  readonly version: Version;
  readonly hasEnded: boolean;
  keyPermit: Permit | undefined;
}

/**
 * Limits a connection's unfinished ("open") LINEARIZABLE writes per key, so that the cluster can
 * still deduplicate their retries.
 *
 * A key remembers a fixed number of requests per connection, counted from the oldest open one
 * (core/paxos/dedup-overflow.ts). So the limit is a sliding window, as in TCP: a write that has
 * ended keeps its permit until all earlier writes have ended too.
 */
export class OpenWrites {
  readonly #windows = new KeyWindows<number>(KEY_WINDOW);
  /** The writes that hold a permit, by key hash, oldest first. */
  readonly #started = new Map<number, KeyWrite[]>();

  /**
   * Calls `start` when the write may be sent, or `refuse` if it is rejected because of overload.
   */
  enter(write: KeyWrite, permit: Permit, start: () => void, refuse: () => void): void {
    const { keyHash } = write;
    write.keyPermit = permit;
    permit.onDecided = () => {
      if (permit.state !== 'running') return refuse();
      if (this.#started.get(keyHash)?.push(write) === undefined)
        this.#started.set(keyHash, [write]);
      start();
    };
    this.#windows.enter(keyHash, permit, permit.arrivedMs);
  }

  /** Records that a write has ended, and releases the permits at the front of its key's window. */
  leave({ keyHash, keyPermit }: KeyWrite, nowMs: number): void {
    if (keyPermit?.state === 'waiting') this.#windows.leave(keyHash, keyPermit, nowMs);
    const started = this.#started.get(keyHash) ?? [];
    while (started[0]?.hasEnded === true) {
      const ended = started.shift() as KeyWrite;
      if (started.length === 0) this.#started.delete(keyHash);
      this.#windows.leave(keyHash, ended.keyPermit as Permit, nowMs);
    }
  }

  /**
   * Returns how much older than the given write its key's oldest open write is. This is sent with
   * the request, and tells the node how far back it must remember this connection's requests.
   */
  openMs({ keyHash, version: { wallMs } }: KeyWrite): number {
    let openMs = 0;
    for (const { version, hasEnded } of this.#started.get(keyHash) ?? [])
      if (!hasEnded) openMs = Math.max(openMs, wallMs - version.wallMs);
    return Math.min(openMs, MAX_RETRY_AGE_MS);
  }
}
