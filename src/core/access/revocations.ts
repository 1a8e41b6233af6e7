import type { Principal } from './caller.js';

/**
 * The certificate revocations that are in force on a node. Code that accepts or opens a connection
 * checks the remote certificate here, and rechecks its open connections after each change.
 */
export class Revocations {
  /**
   * The revocation time of each identity name. Certificates whose validity starts earlier are
   * revoked.
   */
  #revokedAtMs: ReadonlyMap<string, number> = new Map();
  readonly #listeners = new Set<() => void>();

  /**
   * Returns the reason for rejecting a certificate, or undefined if it is not revoked. The message
   * includes both times, because they come from the clocks of different machines.
   */
  findRejectionReason({
    name,
    notBeforeMs,
  }: Pick<Principal, 'name' | 'notBeforeMs'>): string | undefined {
    const atMs = this.#revokedAtMs.get(name);
    if (atMs === undefined || notBeforeMs >= atMs) return undefined;
    const [revoked, start] = [atMs, notBeforeMs].map((ms) => new Date(ms).toISOString());
    return `${name} was revoked at ${revoked}, and this certificate is valid from ${start}`;
  }

  /** Calls `listener` after each change, until the returned function is called. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  replace(revokedAtMs: ReadonlyMap<string, number>): void {
    this.#revokedAtMs = revokedAtMs;
    for (const listener of this.#listeners) listener();
  }
}
