import { MAX_RETRY_AGE_MS } from '../../../core/limits.js';
import { KeyWindows, type Permit } from '../../../core/load/window.js';
import type { Version } from '../../../core/records/version.js';
import { KEY_WINDOW } from '../../connection/tuning.js';

/** The fields of a LINEARIZABLE write that {@link OpenWrites} needs. */
export interface KeyWrite {
  readonly keyHash: number;
  readonly version: Version;
  readonly hasEnded: boolean;
  /** The write's permit from its key's window. `enter` sets it. */
  keyPermit: Permit | undefined;
}

/**
 * Limits a connection's unfinished ("open") LINEARIZABLE writes per key, so that the cluster can
 * still deduplicate their retries. `RequestWindow` calls `enter` before it sends such a write, and
 * `leave` when the write has ended.
 *
 * For each key, the cluster remembers a fixed number of a connection's requests, counted from the
 * oldest open one. So the limit is a sliding window, as in TCP. A write that has ended keeps its
 * permit until all earlier writes have ended too. With a limit of 3, write 4 waits for write 1,
 * even if writes 2 and 3 have ended.
 */
export class OpenWrites {
  /** One window of `KEY_WINDOW` permits for each key hash. */
  readonly #windows = new KeyWindows<number>(KEY_WINDOW);
  /** The writes that hold a permit, by key hash, oldest first. */
  readonly #started = new Map<number, KeyWrite[]>();

  /**
   * Queues the write's new `permit`. Calls `start` when the permit is granted, or `refuse` if the
   * write is rejected because of overload.
   */
  enter(write: KeyWrite, permit: Permit, start: () => void, refuse: () => void): void {
    const { keyHash } = write;
    write.keyPermit = permit;
    // The window calls this when it grants the permit (state 'running') or refuses it.
    permit.onDecided = () => {
      if (permit.state !== 'running') return refuse();
      const started = this.#started.get(keyHash);
      if (started === undefined) this.#started.set(keyHash, [write]);
      else started.push(write);
      start();
    };
    this.#windows.enter(keyHash, permit, permit.arrivedMs);
  }

  /** Records that a write has ended, and releases the permits at the front of its key's window. */
  leave({ keyHash, keyPermit }: KeyWrite, nowMs: number): void {
    // A write that ends before it got its permit only has to leave the queue.
    if (keyPermit?.state === 'waiting') this.#windows.leave(keyHash, keyPermit, nowMs);
    const started = this.#started.get(keyHash) ?? [];
    while (started[0]?.hasEnded === true) {
      const ended = started.shift() as KeyWrite;
      if (started.length === 0) this.#started.delete(keyHash);
      this.#windows.leave(keyHash, ended.keyPermit as Permit, nowMs);
    }
  }

  /**
   * Returns the time from the key's oldest open write to the given write, by their versions. The
   * result is sent with the request, and tells the node how far back it must remember this
   * connection's requests. No request is retried after `MAX_RETRY_AGE_MS`, so that is the maximum.
   */
  openMs({ keyHash, version: { wallMs } }: KeyWrite): number {
    let openMs = 0;
    for (const { version, hasEnded } of this.#started.get(keyHash) ?? [])
      if (!hasEnded) openMs = Math.max(openMs, wallMs - version.wallMs);
    return Math.min(openMs, MAX_RETRY_AGE_MS);
  }
}
