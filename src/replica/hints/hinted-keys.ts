// The in-memory hinted handoff queue for one target node. `Hints` (hints.ts) has one per target.

/**
 * A hinted key as a string with one character per byte. Unlike a buffer, it is compared by value in
 * a Set, and it takes half as much memory.
 */
export type HintedKey = string;

export function decodeHintedKey(hintedKey: HintedKey): Buffer {
  return Buffer.from(hintedKey, 'latin1');
}

/**
 * The distinct keys whose writes one target has missed, oldest first. A key is waiting until
 * {@link take} returns it, and in flight until {@link finish} or {@link requeue}. The class also
 * tracks which hints were added or removed since they were last saved.
 */
export class HintedKeys {
  readonly #waiting = new Set<HintedKey>();
  /**
   * The keys in flight. The value is true if the target has missed another write to the key since
   * it was taken, so that the record being sent may be outdated.
   */
  readonly #inFlight = new Map<HintedKey, boolean>();
  readonly #unsaved = new Set<HintedKey>();
  /**
   * A long-lived iterator, which keeps its position and also sees keys that are added later. A new
   * iterator for each key would have to skip all the deleted entries.
   */
  #waitingIterator = this.#waiting.values();

  get size(): number {
    return this.#waiting.size + this.#inFlight.size;
  }

  /** The number of hints whose state may differ from the disk. */
  get unsavedCount(): number {
    return this.#unsaved.size;
  }

  has(hintedKey: HintedKey): boolean {
    return this.#waiting.has(hintedKey) || this.#inFlight.has(hintedKey);
  }

  /**
   * Records that the target has missed a write to the key. Returns false if a hint already exists.
   */
  add(hintedKey: HintedKey): boolean {
    if (this.#inFlight.has(hintedKey)) {
      this.#inFlight.set(hintedKey, true);
      return false;
    }
    if (this.#waiting.has(hintedKey)) return false;
    this.#waiting.add(hintedKey);
    return true;
  }

  /** Returns the key that has waited longest, and marks it as in flight. */
  take(): HintedKey | undefined {
    let next = this.#waitingIterator.next();
    if (next.done === true) {
      this.#waitingIterator = this.#waiting.values();
      next = this.#waitingIterator.next();
      if (next.done === true) return undefined;
    }
    this.#waiting.delete(next.value);
    this.#inFlight.set(next.value, false);
    return next.value;
  }

  /**
   * Removes a key that was delivered or abandoned. If the target has missed another write to it in
   * the meantime, requeues it instead and returns false.
   */
  finish(hintedKey: HintedKey): boolean {
    if (this.#inFlight.get(hintedKey) === true) {
      this.requeue(hintedKey);
      return false;
    }
    return this.#inFlight.delete(hintedKey);
  }

  /** Puts a key that could not be delivered back in the queue. */
  requeue(hintedKey: HintedKey): void {
    if (this.#inFlight.delete(hintedKey)) this.#waiting.add(hintedKey);
  }

  /** Removes all hints, and returns them. */
  clear(): HintedKey[] {
    const hintedKeys = [...this.#waiting, ...this.#inFlight.keys()];
    this.#waiting.clear();
    this.#inFlight.clear();
    return hintedKeys;
  }

  /** Records that the hint must be written to disk or deleted from it. */
  markUnsaved(hintedKey: HintedKey): void {
    this.#unsaved.add(hintedKey);
  }

  /** Takes up to `count` changed keys. They count as saved from now on. */
  takeUnsaved(count: number): HintedKey[] {
    const hintedKeys: HintedKey[] = [];
    for (const hintedKey of this.#unsaved) {
      if (hintedKeys.length === count) break;
      hintedKeys.push(hintedKey);
    }
    for (const hintedKey of hintedKeys) this.#unsaved.delete(hintedKey);
    return hintedKeys;
  }
}
