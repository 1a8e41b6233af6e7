import { invalidArgument, KvError } from '../../../core/errors.js';
import { keyAfter } from '../../../core/scans/key-range.js';
import { checkFlag, checkSignal } from '../../api/checks.js';
import { noteRequest } from '../../api/running-callback.js';
import { buildScanRange } from '../bulk/scan-bounds.js';
import { rethrowWithCallerStack } from '../../requests/caller-stack.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import type { ExpiryWatchOptions, WatchChange } from '../../api/types/watches.js';
import type { View } from '../view.js';
import { ChangeDecoder } from './change-decoder.js';
import { createInvalidFromError, WatchFeed } from './watch-feed.js';
import type { WatchPlan } from './watch-part.js';
import { getWatchRegistry } from './watch-registry.js';
import { checkOptions, listOptions, RANGE } from '../../api/unknown-options.js';

/** The option names that `kv.watch` and `kv.cached` share. */
export const WATCH = [...RANGE, 'key', 'consistency', 'signal'] as const;
const WATCH_OPTIONS = listOptions<ExpiryWatchOptions>()([...WATCH, 'from', 'keysOnly', 'expiry']);

/** A watch's validated options. The cluster id is added after the first handshake with a node. */
type Plan = Omit<WatchPlan, 'clusterId'>;

/**
 * The async iterator that `kv.watch` returns. Nothing happens until the first call to `next`.
 * It is not a generator, because a generator's `return` waits for a pending `next`.
 */
export class Watch<V> implements AsyncIterableIterator<WatchChange<V>> {
  readonly #view: View<V>;
  readonly #decoder: ChangeDecoder<V>;
  #plan: Plan | undefined;
  /** Fetches pages of records from the nodes. `#decoder` turns them into events. */
  #feed: WatchFeed | undefined;
  /** Cancels the wait for the connection's first handshake. */
  readonly #ending = new AbortController();
  /** The signals that end the watch: the connection's, and the caller's if there is one. */
  #signals: readonly AbortSignal[] = [];
  #page: readonly WatchChange<V>[] = [];
  #nextIndex = 0;
  #fetching: Promise<void> | undefined;
  #isDone = false;

  constructor(
    view: View<V>,
    private readonly options: Partial<ExpiryWatchOptions>,
    /** Limits the first page. Later pages double in size. Default: full pages from the start. */
    private readonly firstPageSize?: number,
  ) {
    this.#view = view;
    this.#decoder = new ChangeDecoder(view);
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async next(): Promise<IteratorResult<WatchChange<V>, undefined>> {
    const { connection } = this.#view;
    try {
      while (!this.#isDone) {
        this.#plan ??= this.#start();
        if (!connection.hasConnected) {
          await this.#waitForHandshake();
          continue;
        }
        this.#throwIfEnded();
        this.#feed ??= this.#createFeed(this.#plan);
        if (this.#nextIndex < this.#page.length)
          return { done: false, value: this.#page[this.#nextIndex++] as WatchChange<V> };
        // Concurrent calls of `next` share one fetch.
        this.#fetching ??= this.#fetch(this.#feed);
        await this.#fetching;
      }
    } catch (error) {
      await this.return();
      rethrowWithCallerStack(error);
    }
    return { done: true, value: undefined };
  }

  async return(): Promise<IteratorResult<WatchChange<V>, undefined>> {
    this.#isDone = true;
    this.abort();
    return { done: true, value: undefined };
  }

  /**
   * Releases all resources. `linkToSignal` calls this when one of `#signals` fires. Unlike
   * `return`, it leaves `#isDone` false, so that `next` throws the reason.
   */
  abort(): void {
    this.#page = [];
    this.#ending.abort();
    this.#feed?.abort();
    getWatchRegistry(this.#view.connection).delete(this);
    for (const signal of this.#signals) unlinkFromSignal(signal, this);
  }

  async #fetch(feed: WatchFeed): Promise<void> {
    // Free the delivered events now, because the next page may take a while.
    this.#page = [];
    const page = await feed.next();
    this.#page = page === undefined ? [] : this.#decoder.consumePage(page);
    this.#nextIndex = 0;
    this.#fetching = undefined;
  }

  #throwIfEnded(): void {
    this.#view.connection.checkOpen();
    const fired = this.#signals.find(({ aborted }) => aborted);
    if (fired)
      throw new KvError('CANCELLED', 'The caller ended the watch.', { cause: fired.reason });
  }

  async #waitForHandshake(): Promise<void> {
    try {
      await this.#view.connection.waitUntilConnected(undefined, this.#ending.signal);
    } catch (error) {
      if (this.#isDone) return;
      this.#throwIfEnded();
      throw error;
    }
  }

  #createFeed(plan: Plan): WatchFeed {
    const { connection } = this.#view;
    const { from = 'everything' } = this.options;
    const clusterId = connection.describeCluster().id;
    return new WatchFeed(connection, { ...plan, clusterId }, from, this.firstPageSize);
  }

  #start(): Plan {
    noteRequest();
    checkOptions('watch', WATCH_OPTIONS, this.options);
    const { from = 'everything', expiry = false, signal } = this.options;
    if (checkFlag('expiry', expiry)) this.#decoder.enableExpiryEvents();
    if (typeof from !== 'string') throw createInvalidFromError();
    const { connection } = this.#view;
    this.#signals = [
      connection.closingSignal,
      ...(signal === undefined ? [] : [checkSignal(signal)]),
    ];
    this.#throwIfEnded();
    getWatchRegistry(connection).add(this);
    for (const abortSignal of this.#signals) linkToSignal(abortSignal, this);
    return this.#buildPlan();
  }

  #buildPlan(): Plan {
    const { key, prefix, gte, lt, keysOnly, consistency: level = 'QUORUM' } = this.options;
    if (!['QUORUM', 'ONE'].includes(level))
      throw invalidArgument('consistency', 'a watch reads at QUORUM or ONE');
    const range = buildScanRange(this.#view.prefix, { prefix, gte, lt, keysOnly });
    const plan = { ...range, level, timeoutMs: this.#view.profile.read.timeoutMs };
    if (key === undefined) return { ...plan, isSingleKey: false };
    if ((prefix ?? gte ?? lt) !== undefined)
      throw invalidArgument('key', 'cannot be combined with prefix, gte or lt');
    const stored = this.#view.storedKey(key);
    return { ...plan, gte: stored, lt: keyAfter(stored), isSingleKey: true };
  }
}
