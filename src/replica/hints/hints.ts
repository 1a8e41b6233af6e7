import { invariant } from '../../core/invariant.js';
import { pagesOf, type Store } from '../../io/ports/store.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { HintSaver, type HintSaverOptions } from './hint-saver.js';
import { ALL_HINTS, partsOfHint } from '../store/layout.js';
import { HintedKeys, type Mark } from './hinted-keys.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { latin1Of } from '../../core/bytes.js';

const LOAD_MARKS = 1_000;
const RETRY_MS = 1_000;
const LOAD_TRIES = 10;

export interface HintBounds {
  /** The most keys that are noted for one target. */
  readonly marksPerTarget: number;
  /** About the most memory that all hints take. */
  readonly bytes: number;
}

const DEFAULT_HINT_BOUNDS: HintBounds = {
  marksPerTarget: 250_000,
  bytes: 64 * 1024 * 1024,
};

/** Memory that a hint takes besides the bytes of its key. */
const MARK_BYTES = 64;

export interface HintsOptions extends Omit<HintSaverOptions, 'targets'>, Pick<SystemPorts, 'log'> {
  /** The hints of earlier runs are read from it once. */
  readonly store: Store;
  readonly bounds?: HintBounds;
}

/**
 * Which keys other replicas (the targets) have missed.
 *
 * A hint is the key alone, without the value. So hints take room for each key that was missed,
 * not for each write. They are kept in memory, and written to disk a moment later. When the
 * replica starts, it loads those on disk in the background, and delivers none before all are
 * loaded. If the disk fails, it tries again; no caller sees an error of that.
 */
export class Hints {
  readonly #bounds: HintBounds;
  readonly #targets = new Map<string, HintedKeys>();
  /** Targets for which it has been logged that some of their hints are lost. */
  readonly #overflowing = new Set<string>();
  readonly #saver: HintSaver;
  #bytes = 0;
  #delivered = 0;
  #dropped = 0;
  #isLoaded = false;
  #loading: Promise<void>;
  #cancelLoad: CancelTimer | undefined;
  #isStopping = false;

  /** The store has the hints of earlier runs. Nothing else may change them. */
  constructor(private readonly options: HintsOptions) {
    this.#saver = new HintSaver({ ...options, targets: this.#targets });
    this.#bounds = options.bounds ?? DEFAULT_HINT_BOUNDS;
    this.#loading = this.#load(1);
  }

  /** How many keys all targets have missed together. */
  get hinted(): number {
    let hinted = 0;
    for (const keys of this.#targets.values()) hinted += keys.size;
    return hinted;
  }

  /** How many keys this target has missed. */
  hintedTo(nodeId: string): number {
    return this.#targets.get(nodeId)?.size ?? 0;
  }

  /** The nodes that have missed a key. */
  targets(): string[] {
    return [...this.#targets].filter(([, keys]) => keys.size > 0).map(([nodeId]) => nodeId);
  }

  status() {
    return {
      /** For each target with hints, how many keys it has missed. */
      hinted: this.targets().map((nodeId) => ({ nodeId, keys: this.#of(nodeId).size })),
      /** Hints removed because the target has the key now. */
      delivered: this.#delivered,
      /** Too many, or of a record that cannot be read. Anti-entropy finds these keys. */
      dropped: this.#dropped,
    };
  }

  isHinted(nodeId: string, key: Uint8Array): boolean {
    return this.#targets.get(nodeId)?.has(latin1Of(key)) ?? false;
  }

  /**
   * The target has missed the key. The hint is on disk within moments. If the node crashes
   * before, anti-entropy finds the key.
   */
  mark(nodeId: string, key: Uint8Array): void {
    const mark = latin1Of(key);
    if (this.#add(nodeId, mark)) this.#unsave(nodeId, mark);
  }

  /**
   * As {@link mark}, for many keys. Resolves when the hints are synced. Rejects with a KvError
   * when that is uncertain.
   */
  async markDurably(nodeId: string, keys: readonly Uint8Array[]): Promise<void> {
    const marks = keys.map(latin1Of);
    for (const mark of marks) this.#add(nodeId, mark);
    try {
      await this.options.change((batch) => this.#saver.write(batch, nodeId, marks));
    } catch (error) {
      for (const mark of marks) this.#unsave(nodeId, mark);
      throw error;
    }
  }

  /**
   * A key to send to the target now; undefined if there is none. The caller must then call
   * {@link confirm}, {@link drop} or {@link giveBack}.
   */
  take(nodeId: string): Mark | undefined {
    return this.#isLoaded ? this.#targets.get(nodeId)?.take() : undefined;
  }

  /** The target has the key. */
  confirm(nodeId: string, mark: Mark): void {
    if (this.#end(nodeId, mark)) this.#delivered++;
  }

  /** The key can never be delivered. */
  drop(nodeId: string, mark: Mark): void {
    if (this.#end(nodeId, mark)) this.#dropped++;
  }

  /** The key was not delivered, and is to be sent again. */
  giveBack(nodeId: string, mark: Mark): void {
    this.#targets.get(nodeId)?.giveBack(mark);
  }

  /** Drops all hints for a node that is no longer a member. */
  forsake(nodeId: string): void {
    if (!this.#isLoaded) return;
    for (const mark of this.#targets.get(nodeId)?.clear() ?? []) {
      this.#bytes -= bytesOf(mark);
      this.#dropped++;
      this.#unsave(nodeId, mark);
    }
  }

  /**
   * Writes all hints that are not on disk yet, unless the disk fails. Later ones are not written.
   */
  async stop(): Promise<void> {
    this.#isStopping = true;
    this.#cancelLoad?.();
    await this.#loading;
    await this.#saver.stop();
  }

  #of(nodeId: string): HintedKeys {
    let keys = this.#targets.get(nodeId);
    if (keys === undefined) {
      keys = new HintedKeys();
      this.#targets.set(nodeId, keys);
    }
    return keys;
  }

  /** Returns true if the target did not have this hint yet. */
  #add(nodeId: string, mark: Mark): boolean {
    const keys = this.#of(nodeId);
    const isFull =
      keys.size >= this.#bounds.marksPerTarget || this.#bytes + bytesOf(mark) > this.#bounds.bytes;
    if (isFull && !keys.has(mark)) {
      this.#dropped++;
      this.#tellOverflow(nodeId, keys.size);
      return false;
    }
    const isNew = keys.add(mark);
    if (isNew) this.#bytes += bytesOf(mark);
    return isNew;
  }

  #tellOverflow(nodeId: string, keys: number): void {
    if (this.#overflowing.has(nodeId)) return;
    this.#overflowing.add(nodeId);
    this.options.log.warn(
      { event: 'hints.dropped', peer: nodeId, keys },
      `${nodeId} has missed more keys than there is room for hints; anti-entropy will copy the rest when it is back`,
    );
  }

  /** Returns false if the target has missed the key again meanwhile, so that the hint stays. */
  #end(nodeId: string, mark: Mark): boolean {
    const keys = this.#targets.get(nodeId);
    if (keys?.end(mark) !== true) return false;
    invariant(this.#isLoaded, 'a hint was removed that the load may bring back');
    if (keys.size === 0) this.#overflowing.delete(nodeId);
    this.#bytes -= bytesOf(mark);
    this.#unsave(nodeId, mark);
    return true;
  }

  #unsave(nodeId: string, mark: Mark): void {
    this.#of(nodeId).unsave(mark);
    this.#saver.saveSoon();
  }

  async #load(tries: number): Promise<void> {
    const { timers, log } = this.options;
    try {
      await this.#loadAll();
    } catch (error) {
      log.warn({ event: 'hints.unreadable', err: error }, 'the hints on disk cannot be read');
      if (tries < LOAD_TRIES && !this.#isStopping) {
        this.#cancelLoad = timers.after(RETRY_MS, () => {
          this.#loading = this.#load(tries + 1);
        });
        return;
      }
    }
    this.#isLoaded = true;
  }

  /**
   * May run again after a failure: hints that are loaded already do not change. None can be
   * removed meanwhile, because none is delivered before all are loaded.
   */
  async #loadAll(): Promise<void> {
    const cursor = this.options.store.cursor({ ...ALL_HINTS, values: false });
    for await (const entries of pagesOf(cursor, LOAD_MARKS)) {
      for (const [storeKey] of entries) this.#loadOne(storeKey);
      if (this.#isStopping) return;
    }
  }

  #loadOne(storeKey: Uint8Array): void {
    const parts = partsOfHint(storeKey);
    // No release writes such a key, so nothing is lost.
    if (parts === undefined) return;
    const nodeId = latin1Of(parts.target);
    const mark = latin1Of(parts.userKey);
    // There are more hints on disk than the present bounds allow. Delete this one.
    if (!this.#add(nodeId, mark) && !this.#of(nodeId).has(mark)) this.#unsave(nodeId, mark);
  }
}

function bytesOf(mark: Mark): number {
  return MARK_BYTES + mark.length;
}
