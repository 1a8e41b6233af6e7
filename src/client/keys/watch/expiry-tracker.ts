/**
 * Tracks the values with a TTL that a watch has delivered, so that it can emit `expire` events.
 * Expiry causes no write, so no node reports it.
 *
 * A value counts as expired once the watch's resolved timestamp has passed its expiry. The local
 * clock would detect it sooner, but a lagging or disconnected watch would then report keys that
 * were renewed in time.
 */
export class ExpiryTracker<T extends { readonly expiresAtMs: number }> {
  /** The tracked values, by their key as a string. */
  readonly #byName = new Map<string, T>();
  /** Nothing expires before this time. */
  #earliestMs = Infinity;

  set(name: string, value: T): void {
    this.#byName.set(name, value);
    this.#earliestMs = Math.min(this.#earliestMs, value.expiresAtMs);
  }

  delete(name: string): void {
    this.#byName.delete(name);
  }

  clear(): void {
    this.#byName.clear();
  }

  /** Removes the values that have expired by `resolvedMs`, and calls `visit` for each. */
  takeExpired(resolvedMs: number, visit: (name: string, value: T) => void): void {
    if (resolvedMs < this.#earliestMs) return;
    this.#earliestMs = Infinity;
    this.#byName.forEach((value, name) => {
      if (value.expiresAtMs > resolvedMs) {
        this.#earliestMs = Math.min(this.#earliestMs, value.expiresAtMs);
        return;
      }
      this.#byName.delete(name);
      visit(name, value);
    });
  }
}
