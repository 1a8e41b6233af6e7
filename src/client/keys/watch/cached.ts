// Implements `kv.cached`: an in-memory copy of a key range that a watch keeps up to date.
//
// Reads hide a value as soon as its expiry passes on the local clock. A periodic check,
// `#reportExpiries`, tells `onChange` about the hidden values.

import { KvError, messageOf } from '../../../core/errors.js';
import { checkFlag, checkFunction, checkInteger, isObject } from '../../api/checks.js';
import { decodeText, bytesCodec } from '../../api/codecs/codec.js';
import { prefixKey } from '../../api/stored-keys.js';
import { callGuarded, createGuardedController } from '../../api/callback-errors.js';
import { decodeValue } from '../../api/entry.js';
import {
  checkListenerOptions,
  checkNoExtra,
  checkOptions,
  listOptions,
} from '../../api/unknown-options.js';
import type { Cached, CachedOptions, PutChange, WatchChange } from '../../api/types/watches.js';
import type { View } from '../view.js';
import { WATCH } from './watch.js';

const CACHED_OPTIONS = listOptions<CachedOptions>()([
  ...WATCH,
  'timeoutMs',
  'serveStale',
  'onChange',
  'onError',
]);

/**
 * How often the copy checks for expired values. It polls, because a timer set for the exact expiry
 * would miss a jump of the clock.
 */
const EXPIRY_CHECK_MS = 100;
const MAX_LOAD_TIMEOUT_MS = 86_400_000;

interface CacheEntry<V> {
  /**
   * The encoded value to serve. If the stored value cannot be decoded and `onError` is set, this is
   * the last valid value, or undefined if there is none.
   */
  readonly bytes: Uint8Array | undefined;
  /**
   * The local time from which the value is hidden. Undefined if it has no TTL or `serveStale` is
   * set.
   */
  readonly expiresAtMs: number | undefined;
  /**
   * The stored value, if it could not be decoded. It is kept so that `onError` is not called again
   * when the watch delivers the same bytes again.
   */
  readonly undecodable?: Uint8Array;
  /**
   * Whether the key has a value as far as `onChange` knows. After an expiry, it stays true until
   * the next expiry check.
   */
  isReportedPresent: boolean;
  /**
   * The decoded value, if it is a primitive. Objects are not cached, because a caller could modify
   * them.
   */
  decoded?: V;
}

type Settings<V> = Pick<CachedOptions<V>, 'serveStale' | 'onChange' | 'onError'>;
type ChangeIterator = AsyncIterableIterator<WatchChange<Uint8Array>>;

/** Starts a cached copy, and resolves once its initial load is complete. */
export async function openCache<V>(view: View<V>, options: CachedOptions<V>): Promise<Cached<V>> {
  const { connection } = view;
  const kv = view.withCodec(bytesCodec).toKv();
  checkOptions('cached', CACHED_OPTIONS, options);
  const { prefix, gte, lt, key, consistency, signal, timeoutMs } = options;
  const { serveStale = false, onChange, onError } = options;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, MAX_LOAD_TIMEOUT_MS);
  if (onChange !== undefined) checkFunction('onChange', onChange);
  if (onError !== undefined) checkFunction('onError', onError);
  checkFlag('serveStale', serveStale);
  const changes = kv.watch({
    prefix,
    gte,
    lt,
    key,
    consistency,
    signal,
    expiry: true,
  }) as ChangeIterator;
  const cache = new Cache(changes, view, { serveStale, onChange, onError });
  let cancelTimer: (() => void) | undefined;
  await new Promise<void>((resolve, reject) => {
    cache.runWatch(resolve).catch(reject);
    if (timeoutMs === undefined) return;
    cancelTimer = connection.deadlines.after(timeoutMs, () => {
      reject(new KvError('TIMED_OUT', `The cached copy was not complete within ${timeoutMs} ms.`));
      void cache.close();
    });
  }).finally(() => cancelTimer?.());
  return cache;
}

class Cache<V> implements Cached<V> {
  /** The time of the last `resolved` event, or 0 during the initial load. */
  resolved = 0;
  /**
   * The local clock may be temporarily ahead, so an expired value is only hidden. It is removed
   * when the watch reports its expiry.
   */
  #entries = new Map<string, CacheEntry<V>>();
  /** An expiry check before this time would find nothing to do. */
  #nextExpiryMs = Infinity;
  /**
   * The error that reads throw after the copy has stopped. Undefined if it is running or was
   * stopped by `close`.
   */
  #failure: KvError | undefined;
  readonly #ended: AbortController;
  readonly #changes: ChangeIterator;
  readonly #view: View<V>;
  readonly #settings: Settings<V>;

  constructor(changes: ChangeIterator, view: View<V>, settings: Settings<V>) {
    this.#ended = createGuardedController(view.connection);
    this.#changes = changes;
    this.#view = view;
    this.#settings = settings;
  }

  /**
   * Applies the watch's events until it ends. Calls `onResolved` at each `resolved` event, the
   * first of which completes the initial load.
   */
  async runWatch(onResolved: () => void): Promise<void> {
    // The map that events are applied to. From a `reset` until the next `resolved`, it is a new
    // map, while readers still use `#entries`.
    let entries = new Map<string, CacheEntry<V>>();
    const { serveStale, onChange } = this.#settings;
    const stopExpiryChecks =
      onChange && !serveStale
        ? this.#view.connection.timers.every(EXPIRY_CHECK_MS, () => this.#reportExpiries())
        : undefined;
    try {
      for await (const change of this.#changes) {
        if (change.type === 'reset') {
          entries = new Map();
        } else if (change.type === 'resolved') {
          const isInitialLoad = this.resolved === 0;
          this.resolved = change.atMs;
          const isNewMap = entries !== this.#entries;
          if (isNewMap) this.#replaceAll(entries, isInitialLoad);
          onResolved();
        } else {
          const key = decodeText(change.key);
          // The copy omits keys that are not valid UTF-8.
          if (key === undefined) continue;
          const entry = change.type === 'put' ? this.#buildEntry(key, change, entries) : undefined;
          // Drop an expired entry first, so that `onChange` learns of the expiry before the new
          // value.
          if (!this.#ifVisible(entries.get(key))) this.#set(entries, key, undefined);
          this.#set(entries, key, entry);
        }
      }
    } catch (error) {
      if (!this.signal.aborted) this.#failure = createStoppedError(error);
      this.#ended.abort(error);
      throw error;
    } finally {
      stopExpiryChecks?.();
    }
  }

  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  get size(): number {
    this.#throwIfFailed();
    const nowMs = this.#view.connection.wallMs();
    let size = 0;
    for (const entry of this.#entries.values()) if (isVisible(entry, nowMs)) size++;
    return size;
  }

  get(key: string, extra?: unknown): V | undefined {
    checkNoExtra('cached.get', extra);
    this.#throwIfFailed();
    const entry = this.#ifVisible(this.#entries.get(key));
    if (entry?.bytes === undefined) return undefined;
    if (entry.decoded !== undefined) return entry.decoded;
    const value = this.#decode(key, entry.bytes);
    if (!isObject(value)) entry.decoded = value;
    return value;
  }

  has(key: string, extra?: unknown): boolean {
    checkNoExtra('cached.has', extra);
    this.#throwIfFailed();
    return this.#ifVisible(this.#entries.get(key)) !== undefined;
  }

  *[Symbol.iterator](): Iterator<[string, V]> {
    this.#throwIfFailed();
    for (const key of this.#entries.keys()) {
      const value = this.get(key);
      if (value !== undefined || this.has(key)) yield [key, value as V];
    }
  }

  async close(extra?: unknown): Promise<void> {
    checkListenerOptions('cached.close', extra);
    this.#ended.abort();
    await this.#changes.return?.();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #throwIfFailed(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  #decode(key: string, bytes: Uint8Array): V {
    const { codec, prefix } = this.#view;
    return decodeValue(codec, Buffer.from(bytes), prefixKey(prefix, key));
  }

  /** Builds the entry for a put, and reports an undecodable value to `onError`. */
  #buildEntry(
    key: string,
    put: PutChange<Uint8Array>,
    entries: Map<string, CacheEntry<V>>,
  ): CacheEntry<V> {
    const { serveStale, onError } = this.#settings;
    // With `serveStale`, the local clock is ignored. Only the watch's `expire` event removes a
    // value.
    const expiresAtMs = serveStale ? undefined : put.expiresAtMs;
    if (onError !== undefined) {
      try {
        this.#decode(key, put.value);
      } catch (error) {
        // During a reset, the last good value is in the map that readers still use.
        const before = entries.get(key) ?? this.#entries.get(key);
        if (!isSame(before?.undecodable, put.value))
          callGuarded(this.#view.connection, () => onError(error as KvError, key), 'An onError');
        const bytes = this.#ifVisible(before)?.bytes;
        return { bytes, expiresAtMs, undecodable: put.value, isReportedPresent: false };
      }
    }
    return { bytes: put.value, expiresAtMs, isReportedPresent: false };
  }

  /**
   * Switches readers to a fully loaded map. Except after the initial load, reports the differences
   * to `onChange`.
   */
  #replaceAll(entries: Map<string, CacheEntry<V>>, isInitialLoad: boolean): void {
    const before = this.#entries;
    this.#entries = entries;
    // Make the next expiry check look at all entries.
    this.#nextExpiryMs = 0;
    if (isInitialLoad) {
      for (const entry of entries.values())
        entry.isReportedPresent = this.#ifVisible(entry) !== undefined;
      return;
    }
    for (const key of new Set([...before.keys(), ...entries.keys()]))
      this.#notifyIfChanged(key, before.get(key));
  }

  #set(entries: Map<string, CacheEntry<V>>, key: string, entry: CacheEntry<V> | undefined): void {
    const before = entries.get(key);
    if (entry === undefined) entries.delete(key);
    else entries.set(key, entry);
    if (entry !== undefined) this.#trackExpiry(entry, this.#view.connection.wallMs());
    // Changes to a map that is still loading are reported later, by `#replaceAll`.
    if (entries === this.#entries) this.#notifyIfChanged(key, before);
  }

  /**
   * Calls `onChange` if the key's visible value differs from `before`. Does not wait for the
   * callback.
   */
  #notifyIfChanged(key: string, before: CacheEntry<V> | undefined): void {
    const { onChange } = this.#settings;
    if (onChange === undefined || this.signal.aborted) return;
    const old = before?.isReportedPresent === true ? before.bytes : undefined;
    const entry = this.#entries.get(key);
    const now = this.#ifVisible(entry)?.bytes;
    if (entry !== undefined) entry.isReportedPresent = now !== undefined;
    if (isSame(old, now)) return;
    callGuarded(this.#view.connection, () => onChange(key, this.get(key)), 'An onChange');
  }

  #ifVisible(entry: CacheEntry<V> | undefined): CacheEntry<V> | undefined {
    if (entry?.bytes === undefined) return undefined;
    if (entry.expiresAtMs === undefined) return entry;
    return entry.expiresAtMs > this.#view.connection.wallMs() ? entry : undefined;
  }

  /** Calls `onChange` for values that the local clock has hidden or made visible again. */
  #reportExpiries(): void {
    const nowMs = this.#view.connection.wallMs();
    if (nowMs < this.#nextExpiryMs) return;
    this.#nextExpiryMs = Infinity;
    this.#entries.forEach((entry, key) => {
      this.#trackExpiry(entry, nowMs);
      if (entry.isReportedPresent !== isVisible(entry, nowMs)) this.#notifyIfChanged(key, entry);
    });
  }

  /**
   * Ensures that an expiry check runs when this entry expires. If the entry has already expired,
   * every check must look at it, because setting the clock back would make it visible again.
   */
  #trackExpiry({ expiresAtMs = Infinity }: CacheEntry<V>, nowMs: number): void {
    this.#nextExpiryMs = Math.min(this.#nextExpiryMs, expiresAtMs > nowMs ? expiresAtMs : 0);
  }
}

function isVisible({ bytes, expiresAtMs = Infinity }: CacheEntry<unknown>, nowMs: number): boolean {
  return bytes !== undefined && expiresAtMs > nowMs;
}

function isSame(a: Uint8Array | undefined, b: Uint8Array | undefined): boolean {
  return a === undefined || b === undefined ? a === b : Buffer.compare(a, b) === 0;
}

function createStoppedError(cause: unknown): KvError {
  const code = cause instanceof KvError ? cause.code : 'INTERNAL';
  const message = `This cached copy has stopped updating and would return stale values: ${messageOf(cause)}`;
  const advice =
    'Call cached again. Its signal option stops the copy; timeoutMs limits only the initial load.';
  return new KvError(code, message, { cause, advice });
}
