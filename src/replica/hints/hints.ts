// A replica's storage for hinted handoff: it records which keys other replicas (the *targets*) have
// missed writes to.
//
// 1. `mark` or `markDurably` adds a hint for a key, and `HintSaver` writes it to disk.
// 2. The delivery code (maintenance/hints) calls `take`, and sends the key's current record. It
//    gets the key as a `HintedKey`, a string with one character per byte.
// 3. It then calls `confirm`, `drop` or `requeue`. `HintSaver` deletes a removed hint from disk.

import { invariant } from '../../core/invariant.js';
import { readCursorPages, type Store } from '../../io/ports/store.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { HintSaver, type HintSaverOptions } from './hint-saver.js';
import { ALL_HINTS, parseHintKey } from '../store/layout.js';
import { HintedKeys, type HintedKey } from './hinted-keys.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { toLatin1 } from '../../core/bytes.js';

const LOAD_PAGE_HINTS = 1_000;
const RETRY_MS = 1_000;
const MAX_LOAD_ATTEMPTS = 10;

export interface HintBounds {
  /** The maximum number of hints for one target. */
  readonly keysPerTarget: number;
  /** The approximate memory limit for all hints. */
  readonly bytes: number;
}

const DEFAULT_HINT_BOUNDS: HintBounds = {
  keysPerTarget: 250_000,
  bytes: 64 * 1024 * 1024,
};

/** Memory that a hint takes besides the bytes of its key. */
const HINT_OVERHEAD_BYTES = 64;

export interface HintsOptions extends Omit<HintSaverOptions, 'targets'>, Pick<SystemPorts, 'log'> {
  /** The store from which the hints of earlier runs are loaded at startup. */
  readonly store: Store;
  readonly bounds?: HintBounds;
}

/**
 * A hint holds only the key and not the value, so hints take space per missed key rather than per
 * missed write. They are kept in memory, and saved to disk shortly afterwards. At startup, saved
 * hints are loaded in the background, and none is delivered until all are loaded. Disk failures are
 * retried, and are not reported to callers.
 */
export class Hints {
  readonly #bounds: HintBounds;
  readonly #targets = new Map<string, HintedKeys>();
  /** The targets for which a warning about dropped hints has already been logged. */
  readonly #overflowing = new Set<string>();
  readonly #saver: HintSaver;
  #bytes = 0;
  #delivered = 0;
  #dropped = 0;
  #isLoaded = false;
  #loading: Promise<void> | undefined;
  #cancelLoad: CancelTimer | undefined;
  #isStopping = false;

  constructor(private readonly options: HintsOptions) {
    this.#saver = new HintSaver({ ...options, targets: this.#targets });
    this.#bounds = options.bounds ?? DEFAULT_HINT_BOUNDS;
  }

  /** Starts loading the hints of earlier runs. No other code may change them in the store. */
  start(): void {
    this.#loading = this.#load(/* attempt */ 1);
  }

  /** The total number of pending hints. */
  get hinted(): number {
    let hinted = 0;
    for (const keys of this.#targets.values()) hinted += keys.size;
    return hinted;
  }

  /** Returns the number of pending hints for this target. */
  pendingCount(nodeId: string): number {
    return this.#targets.get(nodeId)?.size ?? 0;
  }

  /** Returns the ids of the nodes that have pending hints. */
  targets(): string[] {
    return [...this.#targets].filter(([, keys]) => keys.size > 0).map(([nodeId]) => nodeId);
  }

  status() {
    return {
      /** For each target with hints, how many keys it has missed. */
      hinted: this.targets().map((nodeId) => ({
        nodeId,
        keys: this.#getOrCreateQueue(nodeId).size,
      })),
      /** Hints removed because the target has the key now. */
      delivered: this.#delivered,
      /** Hints dropped for lack of space, or as undeliverable. Anti-entropy repairs these keys. */
      dropped: this.#dropped,
    };
  }

  isHinted(nodeId: string, key: Uint8Array): boolean {
    return this.#targets.get(nodeId)?.has(toLatin1(key)) ?? false;
  }

  /**
   * Records that the target has missed a write to the key. The hint is saved shortly afterwards. If
   * the node crashes first, anti-entropy repairs the key.
   */
  mark(nodeId: string, key: Uint8Array): void {
    const hintedKey = toLatin1(key);
    if (this.#add(nodeId, hintedKey)) this.#markUnsaved(nodeId, hintedKey);
  }

  /**
   * Like {@link mark}, for many keys. Resolves when the hints are synced, and rejects with a
   * KvError if they may not be.
   */
  async markDurably(nodeId: string, keys: readonly Uint8Array[]): Promise<void> {
    const hintedKeys = keys.map(toLatin1);
    for (const hintedKey of hintedKeys) this.#add(nodeId, hintedKey);
    try {
      await this.options.addToNextBatch((batch) => this.#saver.write(batch, nodeId, hintedKeys));
    } catch (error) {
      for (const hintedKey of hintedKeys) this.#markUnsaved(nodeId, hintedKey);
      throw error;
    }
  }

  /**
   * Returns the next key to send to the target, or undefined if there is none. The caller must then
   * call {@link confirm}, {@link drop} or {@link requeue}.
   */
  take(nodeId: string): HintedKey | undefined {
    return this.#isLoaded ? this.#targets.get(nodeId)?.take() : undefined;
  }

  /** Removes a hint that has been delivered. */
  confirm(nodeId: string, hintedKey: HintedKey): void {
    if (this.#finish(nodeId, hintedKey)) this.#delivered++;
  }

  /** Removes a hint that can never be delivered. */
  drop(nodeId: string, hintedKey: HintedKey): void {
    if (this.#finish(nodeId, hintedKey)) this.#dropped++;
  }

  /** Puts a hint whose delivery failed back in the queue. */
  requeue(nodeId: string, hintedKey: HintedKey): void {
    this.#targets.get(nodeId)?.requeue(hintedKey);
  }

  /**
   * Drops all hints for a node that is no longer a member. Does nothing until the saved hints are
   * loaded.
   */
  dropAllForNode(nodeId: string): void {
    if (!this.#isLoaded) return;
    for (const hintedKey of this.#targets.get(nodeId)?.clear() ?? []) {
      this.#bytes -= bytesOf(hintedKey);
      this.#dropped++;
      this.#markUnsaved(nodeId, hintedKey);
    }
  }

  /** Flushes all unsaved hints, unless the disk fails. Later hints are not written. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    this.#cancelLoad?.();
    await this.#loading;
    await this.#saver.stop();
  }

  #getOrCreateQueue(nodeId: string): HintedKeys {
    let keys = this.#targets.get(nodeId);
    if (keys === undefined) {
      keys = new HintedKeys();
      this.#targets.set(nodeId, keys);
    }
    return keys;
  }

  /**
   * Adds a hint in memory. Returns false if it already exists, or was dropped for lack of space.
   */
  #add(nodeId: string, hintedKey: HintedKey): boolean {
    const keys = this.#getOrCreateQueue(nodeId);
    const isFull =
      keys.size >= this.#bounds.keysPerTarget ||
      this.#bytes + bytesOf(hintedKey) > this.#bounds.bytes;
    if (isFull && !keys.has(hintedKey)) {
      this.#dropped++;
      this.#logOverflow(nodeId, keys.size);
      return false;
    }
    const isNew = keys.add(hintedKey);
    if (isNew) this.#bytes += bytesOf(hintedKey);
    return isNew;
  }

  #logOverflow(nodeId: string, keys: number): void {
    if (this.#overflowing.has(nodeId)) return;
    this.#overflowing.add(nodeId);
    this.options.log.warn(
      { event: 'hints.dropped', peer: nodeId, keys },
      `${nodeId} has missed more keys than can be stored as hints; anti-entropy will copy the rest when it is back`,
    );
  }

  /**
   * Removes a hint in flight. Returns false, and keeps it, if the target has missed the key again.
   */
  #finish(nodeId: string, hintedKey: HintedKey): boolean {
    const keys = this.#targets.get(nodeId);
    if (keys?.finish(hintedKey) !== true) return false;
    invariant(this.#isLoaded, 'a hint was removed that the load may bring back');
    if (keys.size === 0) this.#overflowing.delete(nodeId);
    this.#bytes -= bytesOf(hintedKey);
    this.#markUnsaved(nodeId, hintedKey);
    return true;
  }

  /** Has the saver update the disk soon: it writes the hint if it exists, and else deletes it. */
  #markUnsaved(nodeId: string, hintedKey: HintedKey): void {
    this.#getOrCreateQueue(nodeId).markUnsaved(hintedKey);
    this.#saver.saveSoon();
  }

  /**
   * Loads the saved hints. After `MAX_LOAD_ATTEMPTS` failures, delivery starts with those loaded so
   * far.
   */
  async #load(attempt: number): Promise<void> {
    const { timers, log } = this.options;
    try {
      await this.#loadAll();
    } catch (error) {
      log.warn({ event: 'hints.unreadable', err: error }, 'the hints on disk cannot be read');
      if (attempt < MAX_LOAD_ATTEMPTS && !this.#isStopping) {
        this.#cancelLoad = timers.after(RETRY_MS, () => {
          this.#loading = this.#load(attempt + 1);
        });
        return;
      }
    }
    this.#isLoaded = true;
  }

  /**
   * Loads the saved hints. It is safe to rerun after a failure: loading a hint twice changes
   * nothing, and none can have been removed, because delivery starts only after loading.
   */
  async #loadAll(): Promise<void> {
    const cursor = this.options.store.cursor({ ...ALL_HINTS, values: false });
    for await (const entries of readCursorPages(cursor, LOAD_PAGE_HINTS)) {
      for (const [storeKey] of entries) this.#loadOne(storeKey);
      if (this.#isStopping) return;
    }
  }

  #loadOne(storeKey: Uint8Array): void {
    const parsed = parseHintKey(storeKey);
    // No release writes such a malformed key, so skipping it loses nothing.
    if (parsed === undefined) return;
    const nodeId = toLatin1(parsed.target);
    const hintedKey = toLatin1(parsed.userKey);
    const wasAdded = this.#add(nodeId, hintedKey);
    if (wasAdded || this.#getOrCreateQueue(nodeId).has(hintedKey)) return;
    // The hint exceeds the current limits, so have it deleted from the disk.
    this.#markUnsaved(nodeId, hintedKey);
  }
}

function bytesOf(hintedKey: HintedKey): number {
  return HINT_OVERHEAD_BYTES + hintedKey.length;
}
