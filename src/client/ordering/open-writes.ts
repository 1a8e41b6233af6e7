import { MAX_RETRY_AGE_MS } from '../../core/limits.js';
import { KeyWindows, type Permit } from '../../core/load/window.js';
import type { Version } from '../../core/records/version.js';
import { KEY_WINDOW } from '../tuning.js';

export interface KeyWrite {
  readonly keyHash: number;
  readonly version: Version;
  readonly hasEnded: boolean;
  keyPermit: Permit | undefined;
}

/**
 * A sliding window over the LINEARIZABLE writes of each key. A key remembers a fixed number of
 * requests for each connection, from the oldest open one on (core/paxos/dedup-overflow.ts). So a
 * write that has ended keeps its permit until all earlier ones have ended too.
 */
export class OpenWrites {
  readonly #windows = new KeyWindows<number>(KEY_WINDOW);
  /** For each key, the writes that have a permit, the oldest first. */
  readonly #started = new Map<number, KeyWrite[]>();

  /** Calls `start` when the write may be sent, or else `refuse`. */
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

  /** Call this when the write has ended. */
  leave({ keyHash, keyPermit }: KeyWrite, nowMs: number): void {
    if (keyPermit?.state === 'waiting') this.#windows.leave(keyHash, keyPermit, nowMs);
    const started = this.#started.get(keyHash) ?? [];
    while (started[0]?.hasEnded === true) {
      const ended = started.shift() as KeyWrite;
      if (started.length === 0) this.#started.delete(keyHash);
      this.#windows.leave(keyHash, ended.keyPermit as Permit, nowMs);
    }
  }

  /** How much older than `write` the oldest open write of its key is. */
  openMs({ keyHash, version: { wallMs } }: KeyWrite): number {
    let openMs = 0;
    for (const { version, hasEnded } of this.#started.get(keyHash) ?? [])
      if (!hasEnded) openMs = Math.max(openMs, wallMs - version.wallMs);
    return Math.min(openMs, MAX_RETRY_AGE_MS);
  }
}
