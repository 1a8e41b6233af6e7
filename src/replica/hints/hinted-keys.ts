/**
 * A key as a string, with one character for each byte. It can be an element of a Set, and takes
 * half as much memory as a buffer.
 */
export type Mark = string;

export function keyOfMark(mark: Mark): Buffer {
  return Buffer.from(mark, 'latin1');
}

/**
 * The keys that one target has missed, each once, in the order in which it missed them; and which
 * of them have changed since they were written to disk.
 */
export class HintedKeys {
  readonly #waiting = new Set<Mark>();
  /**
   * Keys that are being sent. True: the target has missed the key again since, so the copy that
   * is being sent may be too old.
   */
  readonly #sending = new Map<Mark, boolean>();
  readonly #unsaved = new Set<Mark>();
  /**
   * This iterator stays where it is, and also finds keys that are added later. A new one for each
   * key would have to skip all that were deleted.
   */
  #next = this.#waiting.values();

  get size(): number {
    return this.#waiting.size + this.#sending.size;
  }

  /** How many keys may differ from what is on disk. */
  get unsaved(): number {
    return this.#unsaved.size;
  }

  has(mark: Mark): boolean {
    return this.#waiting.has(mark) || this.#sending.has(mark);
  }

  /** The target has missed the key. Returns false if that was noted already. */
  add(mark: Mark): boolean {
    if (this.#sending.has(mark)) {
      this.#sending.set(mark, true);
      return false;
    }
    if (this.#waiting.has(mark)) return false;
    this.#waiting.add(mark);
    return true;
  }

  /** Takes the key that has waited longest, to be sent now. */
  take(): Mark | undefined {
    let next = this.#next.next();
    if (next.done === true) {
      this.#next = this.#waiting.values();
      next = this.#next.next();
      if (next.done === true) return undefined;
    }
    this.#waiting.delete(next.value);
    this.#sending.set(next.value, false);
    return next.value;
  }

  /**
   * The key has arrived or was given up. Returns false if the target has missed it again
   * meanwhile, so that it stays.
   */
  end(mark: Mark): boolean {
    if (this.#sending.get(mark) === true) {
      this.giveBack(mark);
      return false;
    }
    return this.#sending.delete(mark);
  }

  /** The key did not arrive, and waits again. */
  giveBack(mark: Mark): void {
    if (this.#sending.delete(mark)) this.#waiting.add(mark);
  }

  clear(): Mark[] {
    const marks = [...this.#waiting, ...this.#sending.keys()];
    this.#waiting.clear();
    this.#sending.clear();
    return marks;
  }

  /** The key has changed, and must be written to disk or deleted from it. */
  unsave(mark: Mark): void {
    this.#unsaved.add(mark);
  }

  /** Takes up to `count` changed keys. They count as saved from now on. */
  takeUnsaved(count: number): Mark[] {
    const marks: Mark[] = [];
    for (const mark of this.#unsaved) {
      if (marks.length === count) break;
      marks.push(mark);
    }
    for (const mark of marks) this.#unsaved.delete(mark);
    return marks;
  }
}
