// Persists the hints that `Hints` (hints.ts) holds in memory for hinted handoff. A hint says that a
// target node has missed a write to a key. A `HintedKey` is such a key, encoded as a string.
//
// 1. `Hints` adds or removes a hint, flags it as unsaved, and calls `saveSoon`.
// 2. After a short delay, `#saveBatch` adds the unsaved hints to the replica's next disk batch.
// 3. If that batch fails, the hints are flagged as unsaved again, and retried after `RETRY_MS`.

import type { StoreBatch } from '../../io/ports/store.js';
import type { CancelTimer, Timers } from '../../io/ports/timers.js';
import { hintKey, PRESENT } from '../store/layout.js';
import { decodeHintedKey, type HintedKey, type HintedKeys } from './hinted-keys.js';

/**
 * Hints wait this long before being saved, so that more of them, and perhaps a write, share a
 * batch.
 */
const BATCH_DELAY_MS = 10;
/** Client writes share the disk batch, and each hint in it delays them. */
const MAX_HINTS_PER_BATCH = 256;
const RETRY_MS = 1_000;

export interface HintSaverOptions {
  /**
   * Has `fill` add entries to the next batch that the replica writes to disk. Resolves when that
   * batch is synced.
   */
  readonly addToNextBatch: (fill: (batch: StoreBatch) => void) => Promise<void>;
  readonly timers: Timers;
  /** The hints by target node id, including which of them are not on disk yet. */
  readonly targets: ReadonlyMap<string, HintedKeys>;
}

/** Writes added and removed hints to disk in batches, and retries if the disk fails. */
export class HintSaver {
  #cancelTimer: CancelTimer | undefined;
  #saving: Promise<void> | undefined;
  /** Whether the last save failed. Nothing is then written until the retry timer fires. */
  #isFailing = false;
  #isStopping = false;

  constructor(private readonly options: HintSaverOptions) {}

  /** Flushes all changed hints, unless the disk fails. Later changes are not written. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    this.#cancelTimer?.();
    await this.#saving;
    // Save until no hint is left unsaved.
    if (this.#unsavedCount > 0) await this.#saveBatches(/* minUnsaved */ 1).catch(() => {});
  }

  get #unsavedCount(): number {
    let unsaved = 0;
    for (const keys of this.options.targets.values()) unsaved += keys.unsavedCount;
    return unsaved;
  }

  /** Call this when a hint has changed. */
  saveSoon(): void {
    if (this.#saving !== undefined || this.#isFailing || this.#isStopping) return;
    if (this.#unsavedCount >= MAX_HINTS_PER_BATCH) this.#startSaving();
    else this.#cancelTimer ??= this.options.timers.after(BATCH_DELAY_MS, () => this.#startSaving());
  }

  #startSaving(): void {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    this.#saving = this.#saveAndReschedule();
  }

  async #saveAndReschedule(): Promise<void> {
    try {
      await this.#saveBatches(MAX_HINTS_PER_BATCH);
      this.#isFailing = false;
    } catch {
      // The replica has already logged a disk failure. The hints remain flagged as unsaved.
      this.#isFailing = true;
    }
    this.#saving = undefined;
    if (this.#isStopping) return;
    if (this.#isFailing) {
      this.#cancelTimer = this.options.timers.after(RETRY_MS, () => this.#startSaving());
    } else if (this.#unsavedCount > 0) {
      this.saveSoon();
    }
  }

  /** Writes one batch, and further ones while at least `minUnsaved` hints are unsaved. */
  async #saveBatches(minUnsaved: number): Promise<void> {
    do await this.#saveBatch();
    while (this.#unsavedCount >= minUnsaved);
  }

  async #saveBatch(): Promise<void> {
    const taken: (readonly [string, HintedKey[]])[] = [];
    try {
      await this.options.addToNextBatch((batch) => {
        let remaining = MAX_HINTS_PER_BATCH;
        for (const [nodeId, keys] of this.options.targets) {
          const hintedKeys = keys.takeUnsaved(remaining);
          remaining -= hintedKeys.length;
          taken.push([nodeId, hintedKeys]);
          this.write(batch, nodeId, hintedKeys);
        }
      });
    } catch (error) {
      for (const [nodeId, hintedKeys] of taken)
        for (const hintedKey of hintedKeys)
          this.options.targets.get(nodeId)?.markUnsaved(hintedKey);
      throw error;
    }
  }

  /**
   * Adds a put to the batch for each hint that is still in memory, and a delete for every other
   * hint. The state is read only now, so a later batch never restores an earlier state.
   */
  write(batch: StoreBatch, nodeId: string, hintedKeys: readonly HintedKey[]): void {
    const target = Buffer.from(nodeId, 'latin1');
    const keys = this.options.targets.get(nodeId);
    for (const hintedKey of hintedKeys) {
      const storeKey = hintKey(target, decodeHintedKey(hintedKey));
      if (keys?.has(hintedKey) === true) batch.put(storeKey, PRESENT);
      else batch.del(storeKey);
    }
  }
}
