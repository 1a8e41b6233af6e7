import {
  addPartition,
  allPartitions,
  emptyPartitionSet,
} from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { hash32 } from '../../core/records/hash.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { rangeOf } from '../bulk/scan-range.js';
import { storedKey } from '../keys.js';
import { rethrowWithCallerStack } from '../requests/caller-stack.js';
import { checkFlag, checkSignal } from '../requests/request-options.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import type { KeyspaceParts } from '../sessions/session-kv.js';
import type { ExpiryWatchOptions, WatchChange } from './change.js';
import { Changes } from './changes.js';
import { badFrom, Feed } from './feed.js';
import type { WatchPlan } from './watch-part.js';
import { watchesOf } from './watches.js';
import { checkOptions, KNOWN } from '../requests/known-options.js';

/** A watch's validated options. The cluster id is added after the first handshake with a node. */
type Plan = Omit<WatchPlan, 'clusterId'>;

/**
 * The async iterator that `kv.watch` returns. It gets pages of records from a `WatchFeed`, and
 * converts them to events with a `ChangeDecoder`. It validates its options and starts at the first
 * call to `next`.
 *
 * It is not a generator, because a generator's `return` waits for a pending `next`.
 */
export class Watch<V> implements AsyncIterableIterator<WatchChange<V>> {
  readonly #changes: Changes<V>;
  #plan: Plan | undefined;
  #feed: Feed | undefined;
  /** Cancels the wait for the connection's first handshake. */
  readonly #ending = new AbortController();
  #signals: readonly AbortSignal[] = [];
  #page: readonly WatchChange<V>[] = [];
  #at = 0;
  #fetching: Promise<void> | undefined;
  #isDone = false;

  constructor(
    private readonly parts: KeyspaceParts<V>,
    private readonly options: Partial<ExpiryWatchOptions>,
  ) {
    this.#changes = new Changes(parts);
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async next(): Promise<IteratorResult<WatchChange<V>, undefined>> {
    const { connection } = this.parts;
    try {
      while (!this.#isDone) {
        this.#plan ??= this.#begin();
        if (!connection.isGreeted) {
          await this.#greeted();
          continue;
        }
        this.#throwIfEnded();
        this.#feed ??= this.#feedOf(this.#plan);
        if (this.#at < this.#page.length)
          return { done: false, value: this.#page[this.#at++] as WatchChange<V> };
        await (this.#fetching ??= this.#fetch(this.#feed));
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
   * Releases all resources. Also called when the caller's signal fires or the connection closes.
   */
  abort(): void {
    this.#page = [];
    this.#ending.abort();
    this.#feed?.abort();
    watchesOf(this.parts.connection).delete(this);
    for (const signal of this.#signals) releaseFrom(signal, this);
  }

  async #fetch(feed: Feed): Promise<void> {
    const page = await feed.next();
    this.#page = page === undefined ? [] : this.#changes.of(page);
    this.#at = 0;
    this.#fetching = undefined;
  }

  #throwIfEnded(): void {
    this.parts.connection.checkOpen();
    const fired = this.#signals.find(({ aborted }) => aborted);
    if (fired)
      throw new KvError('CANCELLED', 'The caller ended the watch.', { cause: fired.reason });
  }

  async #greeted(): Promise<void> {
    try {
      await this.parts.connection.greeted(undefined, this.#ending.signal);
    } catch (error) {
      if (this.#isDone) return;
      this.#throwIfEnded();
      throw error;
    }
  }

  #feedOf(plan: Plan): Feed {
    const { connection } = this.parts;
    const { from = 'everything' } = this.options;
    return new Feed(connection, { ...plan, clusterId: connection.view().id }, from);
  }

  #begin(): Plan {
    checkOptions(this.parts.connection, 'watch', KNOWN.watch, this.options);
    const { from = 'everything', expiry = false, signal } = this.options;
    if (checkFlag('expiry', expiry)) this.#changes.reportExpiry();
    if (typeof from !== 'string') throw badFrom();
    const { connection } = this.parts;
    this.#signals = [connection.leaving, ...(signal === undefined ? [] : [checkSignal(signal)])];
    this.#throwIfEnded();
    watchesOf(connection).add(this);
    for (const one of this.#signals) abortWith(one, this);
    return this.#planOfOptions();
  }

  #planOfOptions(): Plan {
    const { key, prefix, gte, lt, keysOnly, consistency: level = 'QUORUM' } = this.options;
    if (!['QUORUM', 'ONE'].includes(level))
      throw invalidArgument('consistency', 'a watch reads at QUORUM or ONE');
    const range = rangeOf(this.parts.prefix, { prefix, gte, lt, keysOnly });
    const plan = { ...range, level, timeoutMs: this.parts.profile.read.timeoutMs };
    if (key === undefined) return { ...plan, partitions: allPartitions() };
    if ((prefix ?? gte ?? lt) !== undefined)
      throw invalidArgument('key', 'cannot be combined with prefix, gte or lt');
    const stored = storedKey(this.parts.prefix, key, this.parts.connection.limits);
    const partitions = emptyPartitionSet();
    addPartition(partitions, partitionOf(hash32(stored)));
    return { ...plan, gte: stored, lt: keyAfter(stored), partitions };
  }
}
