// Persists the Paxos promises that promised-ballots.ts holds in memory. Deleting each promise from
// the disk when it ends would double the number of writes. So many promises share one LevelDB
// value, called an *entry*:
//
// 1. `scheduleWrite` queues a new or changed promise.
// 2. The replica calls `write` for each batch that it writes to disk (a *group commit*). The queued
//    promises become a new entry.
// 3. It calls `onSynced` once the batch is on disk. The promises are now *live* in that entry.
// 4. A promise stops being live there when it ends (`markEnded`) or moves to a later entry.
// 5. A later batch deletes the entry once it has no live promises.

import type { StoreBatch } from '../../io/ports/store.js';
import { promisesKey } from '../store/layout.js';
import { sealPromises, type StoredPromise } from './stored-promises.js';

/** This many of the newest entries are never compacted, because most of their promises end soon. */
export const RECENT_ENTRIES = 16;
const MAX_PER_ENTRY = 1_024;

/** A promise in memory, with its location on disk. */
export interface TrackedPromise extends StoredPromise {
  /** Whether the key's record is in doubt. This file only persists the flag. */
  readonly isInDoubt: boolean;
  /** The entry that is known to hold the promise on disk, perhaps with an earlier ballot. */
  entry: PromiseEntry | undefined;
  /** Whether the promise must be written with the next batch. */
  needsWrite: boolean;
  /**
   * Whether the promise is no longer needed. That is so once the key's stored record, or the
   * tombstone GC horizon, has reached its ballot, because they too reject lower ballots.
   */
  hasEnded: boolean;
}

interface PromiseEntry {
  /** The entry's sequence number, which is part of its LevelDB key. */
  readonly number: number;
  /** How many promises it had when it was written. */
  readonly size: number;
  /** The promises that may still be live. */
  readonly promises: readonly TrackedPromise[];
  /** How many of its promises are live: they have not ended, and no later entry has them. */
  liveCount: number;
  /**
   * Whether the entry may be compacted once fewer than half of its promises are live. False while
   * it is among the newest, or once its live promises are due to be rewritten.
   */
  mayCompact: boolean;
}

/**
 * One live promise could keep a large entry forever. So when fewer than half of an entry's promises
 * are live, the entry is *compacted*: the next batch rewrites those promises. The newest entries
 * are exempt. The disk thus holds at most twice the live promises, plus the entries of a few
 * commits.
 *
 * Nothing counts as written or deleted until {@link onSynced} is called. Without that call, the
 * batch may or may not be on disk. The next batch then rewrites its promises and deletes its
 * entries, which is correct in both cases.
 */
export class PromiseEntries {
  #nextNumber = 0;
  #unwritten: TrackedPromise[] = [];
  /** Entries that are to be deleted. */
  #obsolete: PromiseEntry[] = [];
  /** What the last batch writes and deletes, until it is known to be on disk. */
  #writing: PromiseEntry[] = [];
  #deleting: PromiseEntry[] = [];
  /** The newest entries on disk, oldest first. */
  readonly #recent: PromiseEntry[] = [];

  /** Whether a new or changed promise must be written before its coordinator gets a response. */
  get hasUnwritten(): boolean {
    return this.#unwritten.length > 0;
  }

  /**
   * Registers an entry loaded at startup, with its live promises. Call this in ascending `number`
   * order.
   */
  addLoaded(number: number, size: number, promises: readonly TrackedPromise[]): void {
    this.#nextNumber = number + 1;
    const entry: PromiseEntry = { number, size, promises, liveCount: 0, mayCompact: true };
    this.#adopt(entry);
    this.#compactIfSparse(entry);
  }

  /** Schedules a new or changed promise for the next batch. */
  scheduleWrite(promise: TrackedPromise): void {
    if (promise.needsWrite) return;
    promise.needsWrite = true;
    this.#unwritten.push(promise);
  }

  /** Records that a record or a tombstone GC horizon on disk has ended the promise. */
  markEnded(promise: TrackedPromise): void {
    promise.hasEnded = true;
    this.#release(promise);
  }

  /**
   * Adds the due promises to the batch, and deletes obsolete entries. The bookkeeping is done
   * before the batch is touched, so that the next call repeats the work if the batch throws.
   */
  write(batch: StoreBatch): void {
    if (this.#hasUnconfirmedBatch()) this.#retryLastBatch();
    if (this.#unwritten.length === 0 && this.#obsolete.length === 0) return;
    for (let start = 0; start < this.#unwritten.length; start += MAX_PER_ENTRY) {
      this.#addEntry(this.#unwritten.slice(start, start + MAX_PER_ENTRY));
    }
    this.#unwritten = [];
    this.#deleting = this.#obsolete;
    this.#obsolete = [];
    for (const { number, promises } of this.#writing) {
      batch.put(promisesKey(number), sealPromises(number, promises));
    }
    for (const { number } of this.#deleting) batch.del(promisesKey(number));
  }

  /** Reports that the batch from the last {@link write} is on disk. */
  onSynced(): void {
    if (!this.#hasUnconfirmedBatch()) return;
    for (const entry of this.#writing) {
      this.#adopt(entry);
      this.#recent.push(entry);
    }
    this.#writing = [];
    this.#deleting = [];
    while (this.#recent.length > RECENT_ENTRIES) {
      const entry = this.#recent.shift() as PromiseEntry;
      entry.mayCompact = true;
      this.#compactIfSparse(entry);
    }
  }

  #hasUnconfirmedBatch(): boolean {
    return this.#writing.length > 0 || this.#deleting.length > 0;
  }

  /** Schedules the promises of the last batch again, and its entries for deletion. */
  #retryLastBatch(): void {
    for (const entry of this.#writing) {
      for (const promise of entry.promises) this.scheduleWrite(promise);
    }
    this.#obsolete.push(...this.#writing, ...this.#deleting);
    this.#writing = [];
    this.#deleting = [];
  }

  #addEntry(unwritten: readonly TrackedPromise[]): void {
    const promises: TrackedPromise[] = [];
    for (const promise of unwritten) {
      promise.needsWrite = false;
      if (!promise.hasEnded) promises.push(promise);
    }
    if (promises.length === 0) return;
    const number = this.#nextNumber;
    this.#nextNumber += 1;
    this.#writing.push({
      number,
      size: promises.length,
      promises,
      liveCount: 0,
      mayCompact: false,
    });
  }

  /**
   * Makes `entry`, which is now on disk, the holder of its promises in place of earlier entries.
   */
  #adopt(entry: PromiseEntry): void {
    for (const promise of entry.promises) {
      if (promise.hasEnded) continue;
      this.#release(promise);
      promise.entry = entry;
      entry.liveCount += 1;
    }
    if (entry.liveCount === 0) this.#obsolete.push(entry);
  }

  /** Detaches the promise from its entry, which may then be deleted or compacted. */
  #release(promise: TrackedPromise): void {
    const { entry } = promise;
    if (entry === undefined) return;
    promise.entry = undefined;
    entry.liveCount -= 1;
    if (entry.liveCount === 0) this.#obsolete.push(entry);
    else this.#compactIfSparse(entry);
  }

  /** If fewer than half of its promises are live, rewrites those, so the entry can be deleted. */
  #compactIfSparse(entry: PromiseEntry): void {
    if (!entry.mayCompact || entry.liveCount * 2 >= entry.size) return;
    entry.mayCompact = false;
    for (const promise of entry.promises) {
      if (promise.entry === entry) this.scheduleWrite(promise);
    }
  }
}
