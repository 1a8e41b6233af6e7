// The in-memory hinted handoff queue for one target node. `Hints` (hints.ts) has one per target.

/**
 * A hinted key as a string with one character per byte. Unlike a buffer, it is compared by value in
 * a Set, and it takes half as much memory.
 */
export type HintMark = string;

export function decodeHintMark(mark: HintMark): Buffer {
  return Buffer.from(mark, 'latin1');
}

/**
 * The distinct keys whose writes one target has missed, oldest first. A key is waiting until
 * {@link take} returns it, and in flight until {@link finish} or {@link requeue}. The class also
 * tracks which hints were added or removed since they were last saved.
 */
export class HintedKeys {
  readonly #waiting = new Set<HintMark>();
  /**
   * The keys in flight. The value is true if the target has missed another write to the key since
   * it was taken, so that the record being sent may be outdated.
   */
  readonly #inFlight = new Map<HintMark, boolean>();
  readonly #unsaved = new Set<HintMark>();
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

  has(mark: HintMark): boolean {
    return this.#waiting.has(mark) || this.#inFlight.has(mark);
  }

  /**
   * Records that the target has missed a write to the key. Returns false if a hint already exists.
   */
  add(mark: HintMark): boolean {
    if (this.#inFlight.has(mark)) {
      this.#inFlight.set(mark, true);
      return false;
    }
    if (this.#waiting.has(mark)) return false;
    this.#waiting.add(mark);
    return true;
  }

  /** Returns the key that has waited longest, and marks it as in flight. */
  take(): HintMark | undefined {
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
  finish(mark: HintMark): boolean {
    if (this.#inFlight.get(mark) === true) {
      this.requeue(mark);
      return false;
    }
    return this.#inFlight.delete(mark);
  }

  /** Puts a key that could not be delivered back in the queue. */
  requeue(mark: HintMark): void {
    if (this.#inFlight.delete(mark)) this.#waiting.add(mark);
  }

  /** Removes all hints, and returns them. */
  clear(): HintMark[] {
    const marks = [...this.#waiting, ...this.#inFlight.keys()];
    this.#waiting.clear();
    this.#inFlight.clear();
    return marks;
  }

  /** Records that the hint must be written to disk or deleted from it. */
  markUnsaved(mark: HintMark): void {
    this.#unsaved.add(mark);
  }

  /** Takes up to `count` changed keys. They count as saved from now on. */
  takeUnsaved(count: number): HintMark[] {
    const marks: HintMark[] = [];
    for (const mark of this.#unsaved) {
      if (marks.length === count) break;
      marks.push(mark);
    }
    for (const mark of marks) this.#unsaved.delete(mark);
    return marks;
  }
}
