import type { StoreBatch } from '../../io/ports/store.js';
import { promisesKey } from '../store/layout.js';
import { sealPromises, type StoredPromise } from './stored-promises.js';

/** The newest entries are not rewritten, because most of their promises end soon. */
export const RECENT_ENTRIES = 16;
const MAX_PER_ENTRY = 1_024;

/** A promise in memory, and where it is on disk. */
export interface TrackedPromise extends StoredPromise {
  readonly isInDoubt: boolean;
  /** The entry that is known to have it on disk, perhaps with an earlier ballot. */
  entry: PromiseEntry | undefined;
  /** Whether the promise must be written with the next batch. */
  isDue: boolean;
  /** Whether a record or a horizon at or above its ballot has ended the promise. */
  hasEnded: boolean;
}

interface PromiseEntry {
  readonly number: number;
  /** How many promises it had when it was written. */
  readonly size: number;
  /** The promises that may still be live. */
  readonly promises: readonly TrackedPromise[];
  /** How many of its promises are live: they have not ended, and no later entry has them. */
  live: number;
  /**
   * Whether it may be rewritten when fewer than half of its promises are live: it is not among
   * the newest, and its live promises are not due already.
   */
  mayCompact: boolean;
}

/**
 * Keeps the promises on disk in step with those in memory.
 *
 * A delete for each promise that ends would double the writes. So all promises of one group
 * commit share an entry, which is deleted when none of them is live: each has ended or is in a
 * later entry.
 *
 * One live promise could keep a large entry for ever. So when fewer than half of the promises of
 * an entry are live, these are written again in the next batch. Only the newest entries are
 * spared. So the disk has at most twice the live promises, and the entries of a few commits.
 *
 * Nothing counts as written or deleted before {@link written} is called. If that call does not
 * come, the batch may be on disk or not. The next batch then writes its promises again, and
 * deletes its entries. So the outcome is right in both cases.
 */
export class PromiseEntries {
  #nextNumber = 0;
  #due: TrackedPromise[] = [];
  /** Entries that are to be deleted. */
  #obsolete: PromiseEntry[] = [];
  /** What the last batch writes and deletes, until it is known to be on disk. */
  #writing: PromiseEntry[] = [];
  #deleting: PromiseEntry[] = [];
  readonly #recent: PromiseEntry[] = [];

  /** Whether a promise, or its last ballot, must be written before its coordinator is told. */
  get hasDue(): boolean {
    return this.#due.length > 0;
  }

  /** An entry found at the start, with its live promises. Call this in the order of the numbers. */
  found(number: number, size: number, promises: readonly TrackedPromise[]): void {
    this.#nextNumber = number + 1;
    const entry: PromiseEntry = { number, size, promises, live: 0, mayCompact: true };
    this.#adopt(entry);
    this.#compact(entry);
  }

  /** The promise is new or has changed. */
  changed(promise: TrackedPromise): void {
    if (promise.isDue) return;
    promise.isDue = true;
    this.#due.push(promise);
  }

  /** The promise has ended, by a record or horizon that is on disk. */
  ended(promise: TrackedPromise): void {
    promise.hasEnded = true;
    this.#release(promise);
  }

  /**
   * Adds new promises to the batch, and deletes entries that are no longer needed. All of it is
   * noted before the batch is changed: if the batch throws, the next call repeats it.
   */
  write(batch: StoreBatch): void {
    this.#retryLastBatch();
    for (let at = 0; at < this.#due.length; at += MAX_PER_ENTRY) {
      this.#addEntry(this.#due.slice(at, at + MAX_PER_ENTRY));
    }
    this.#due = [];
    this.#deleting = this.#obsolete;
    this.#obsolete = [];
    for (const { number, promises } of this.#writing) {
      batch.put(promisesKey(number), sealPromises(number, promises));
    }
    for (const { number } of this.#deleting) batch.del(promisesKey(number));
  }

  /** The batch is on disk. */
  written(): void {
    for (const entry of this.#writing) {
      this.#adopt(entry);
      this.#recent.push(entry);
    }
    this.#writing = [];
    this.#deleting = [];
    while (this.#recent.length > RECENT_ENTRIES) {
      const entry = this.#recent.shift() as PromiseEntry;
      entry.mayCompact = true;
      this.#compact(entry);
    }
  }

  /** The last batch may be on disk or not. Write its promises again, and delete its entries. */
  #retryLastBatch(): void {
    for (const entry of this.#writing) {
      for (const promise of entry.promises) this.changed(promise);
    }
    this.#obsolete.push(...this.#writing, ...this.#deleting);
    this.#writing = [];
    this.#deleting = [];
  }

  #addEntry(due: readonly TrackedPromise[]): void {
    const promises: TrackedPromise[] = [];
    for (const promise of due) {
      promise.isDue = false;
      if (!promise.hasEnded) promises.push(promise);
    }
    if (promises.length === 0) return;
    const number = this.#nextNumber;
    this.#nextNumber += 1;
    this.#writing.push({ number, size: promises.length, promises, live: 0, mayCompact: false });
  }

  /** The entry is on disk, and is the latest one. Its promises move to it from earlier entries. */
  #adopt(entry: PromiseEntry): void {
    for (const promise of entry.promises) {
      if (promise.hasEnded) continue;
      this.#release(promise);
      promise.entry = entry;
      entry.live += 1;
    }
    if (entry.live === 0) this.#obsolete.push(entry);
  }

  #release(promise: TrackedPromise): void {
    const { entry } = promise;
    if (entry === undefined) return;
    promise.entry = undefined;
    entry.live -= 1;
    if (entry.live === 0) this.#obsolete.push(entry);
    else this.#compact(entry);
  }

  /** If fewer than half of its promises are live, rewrites those, so the entry can be deleted. */
  #compact(entry: PromiseEntry): void {
    if (!entry.mayCompact || entry.live * 2 >= entry.size) return;
    entry.mayCompact = false;
    for (const promise of entry.promises) {
      if (promise.entry === entry) this.changed(promise);
    }
  }
}
