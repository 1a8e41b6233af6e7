// Implements `kv.cached`: an in-memory copy of a key range that a watch keeps up to date.

import { KvError, messageOf } from '../../core/errors.js';
import { decodeText } from '../codec.js';
import { keyBytes } from '../keys.js';
import type { Kv } from '../kv.js';
import type { KeyspaceParts } from '../sessions/session-kv.js';
import { callGuarded, guardedController } from '../reason.js';
import { decodeValue } from '../requests/entry.js';
import { checkOptions, KNOWN } from '../requests/known-options.js';
import { checkFlag, checkFunction, checkInteger, isObject } from '../requests/request-options.js';
import type { Cached, CachedOptions, PutChange, WatchChange } from './change.js';

/**
 * How often the copy checks for expired values. Reads hide a value as soon as the local clock
 * passes its expiry, and `onChange` must agree with them. A timer set for the exact expiry would
 * miss a clock jump.
 */
const SWEEP_MS = 100;
const MAX_START_MS = 86_400_000;

interface Held<V> {
  /**
   * The encoded value to serve. Undefined if the stored value is undecodable and no valid one
   * preceded it.
   */
  readonly bytes: Uint8Array | undefined;
  /**
   * The local time from which the value is hidden. Undefined if it has no TTL or `serveStale` is
   * set.
   */
  readonly expiresAtMs: number | undefined;
  /**
   * The stored value, if it was reported to `onError`. This avoids a second report when a renewal
   * or reset delivers it again.
   */
  readonly undecodable?: Uint8Array;
  /**
   * Whether the key has a value as far as `onChange` knows. After an expiry, it stays true until
   * the next sweep.
   */
  isKnown: boolean;
  /**
   * The decoded value, if it is a primitive. Objects are not cached, because a caller could modify
   * them.
   */
  decoded?: V;
}

type Settings<V> = Pick<CachedOptions<V>, 'serveStale' | 'onChange' | 'onError'>;
type Changes = AsyncIterableIterator<WatchChange<Uint8Array>>;

/**
 * Starts a cached copy, and resolves once its initial load is complete. `kv` is a raw-bytes view of
 * the keyspace that `deps` describes.
 */
export async function cachedOf<V>(
  kv: Kv<Uint8Array>,
  parts: KeyspaceParts<V>,
  options: CachedOptions<V>,
): Promise<Cached<V>> {
  const { connection } = parts;
  checkOptions(connection, 'cached', KNOWN.cached, options);
  const { prefix, gte, lt, key, consistency, signal, timeoutMs } = options;
  const { serveStale = false, onChange, onError } = options;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, MAX_START_MS);
  if (onChange !== undefined) checkFunction('onChange', onChange);
  if (onError !== undefined) checkFunction('onError', onError);
  checkFlag('serveStale', serveStale);
  const changes = kv.watch({ prefix, gte, lt, key, consistency, signal, expiry: true }) as Changes;
  const cache = new Cache(changes, parts, { serveStale, onChange, onError });
  let cancelTimer: (() => void) | undefined;
  await new Promise<void>((resolve, reject) => {
    cache.follow(resolve).catch(reject);
    if (timeoutMs === undefined) return;
    cancelTimer = connection.deadlines.after(timeoutMs, () => {
      reject(new KvError('TIMED_OUT', `The cached copy was not complete within ${timeoutMs} ms.`));
      void cache.close();
    });
  }).finally(() => cancelTimer?.());
  return cache;
}

class Cache<V> implements Cached<V> {
  resolved = 0;
  /**
   * The local clock may be temporarily ahead, so an expired value is only hidden. It is removed
   * when the watch reports its expiry.
   */
  #entries = new Map<string, Held<V>>();
  /** A sweep before this time would find nothing to do. */
  #sweepAtMs = Infinity;
  /**
   * The error that reads throw after the copy has stopped. Undefined if it is running or was
   * stopped by `close`.
   */
  #failure: KvError | undefined;
  readonly #ended = guardedController();
  readonly #changes: Changes;
  readonly #parts: KeyspaceParts<V>;
  readonly #settings: Settings<V>;

  constructor(changes: Changes, parts: KeyspaceParts<V>, settings: Settings<V>) {
    this.#changes = changes;
    this.#parts = parts;
    this.#settings = settings;
  }

  /**
   * Applies the watch's events until it ends. Calls `onResolved` at each `resolved` event, the
   * first of which completes the initial load.
   */
  async follow(onResolved: () => void): Promise<void> {
    // After a reset, readers keep the old map until the new one is complete.
    let entries = new Map<string, Held<V>>();
    const { serveStale, onChange } = this.#settings;
    const stopSweeps =
      onChange && !serveStale
        ? this.#parts.connection.timers.every(SWEEP_MS, () => this.#sweep())
        : undefined;
    try {
      for await (const change of this.#changes) {
        if (change.type === 'reset') {
          entries = new Map();
        } else if (change.type === 'resolved') {
          const isStart = this.resolved === 0;
          this.resolved = change.atMs;
          if (entries !== this.#entries) this.#replaceAll(entries, isStart);
          onResolved();
        } else {
          const key = decodeText(change.key);
          if (key === undefined) continue;
          const held = change.type === 'put' ? this.#accept(key, change, entries) : undefined;
          // Drop an expired entry first, so that `onChange` learns of the expiry before the new
          // value.
          if (!this.#alive(entries.get(key))) this.#set(entries, key, undefined);
          this.#set(entries, key, held);
        }
      }
    } catch (error) {
      if (!this.signal.aborted) this.#failure = endedBy(error);
      this.#ended.abort(error);
      throw error;
    } finally {
      stopSweeps?.();
    }
  }

  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  get size(): number {
    this.#checkFollows();
    const nowMs = this.#parts.connection.wallMs();
    let size = 0;
    for (const held of this.#entries.values()) if (isVisible(held, nowMs)) size++;
    return size;
  }

  get(key: string): V | undefined {
    this.#checkFollows();
    const held = this.#alive(this.#entries.get(key));
    if (held?.bytes === undefined) return undefined;
    if (held.decoded !== undefined) return held.decoded;
    const value = this.#decode(key, held.bytes);
    if (!isObject(value)) held.decoded = value;
    return value;
  }

  has(key: string): boolean {
    this.#checkFollows();
    return this.#alive(this.#entries.get(key)) !== undefined;
  }

  *[Symbol.iterator](): Iterator<[string, V]> {
    this.#checkFollows();
    for (const key of this.#entries.keys()) {
      const value = this.get(key);
      if (value !== undefined || this.has(key)) yield [key, value as V];
    }
  }

  async close(): Promise<void> {
    this.#ended.abort();
    await this.#changes.return?.();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #checkFollows(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  #decode(key: string, bytes: Uint8Array): V {
    const { codec, prefix } = this.#parts;
    return decodeValue(codec, Buffer.from(bytes), keyBytes(prefix, key));
  }

  /** Builds the entry for a put, and reports an undecodable value to `onError`. */
  #accept(key: string, put: PutChange<Uint8Array>, entries: Map<string, Held<V>>): Held<V> {
    const { serveStale, onError } = this.#settings;
    // With `serveStale`, only the watch's `expire` event removes a value. It follows `resolved`.
    const expiresAtMs = serveStale ? undefined : put.expiresAtMs;
    if (onError !== undefined) {
      try {
        this.#decode(key, put.value);
      } catch (error) {
        // During a reset, the last good value is in the map that readers still use.
        const before = entries.get(key) ?? this.#entries.get(key);
        if (!isSame(before?.undecodable, put.value))
          callGuarded(() => onError(error as KvError, key), 'An onError');
        const bytes = this.#alive(before)?.bytes;
        return { bytes, expiresAtMs, undecodable: put.value, isKnown: false };
      }
    }
    return { bytes: put.value, expiresAtMs, isKnown: false };
  }

  /**
   * Switches readers to a fully loaded map. Except after the initial load, reports the differences
   * to `onChange`.
   */
  #replaceAll(entries: Map<string, Held<V>>, isStart: boolean): void {
    const before = this.#entries;
    this.#entries = entries;
    this.#sweepAtMs = 0;
    if (isStart) {
      for (const held of entries.values()) held.isKnown = this.#alive(held) !== undefined;
      return;
    }
    for (const key of new Set([...before.keys(), ...entries.keys()]))
      this.#tell(key, before.get(key));
  }

  #set(entries: Map<string, Held<V>>, key: string, held: Held<V> | undefined): void {
    const before = entries.get(key);
    if (held === undefined) entries.delete(key);
    else entries.set(key, held);
    if (held !== undefined) this.#sweepInTimeFor(held, this.#parts.connection.wallMs());
    if (entries === this.#entries) this.#tell(key, before);
  }

  /**
   * Calls `onChange` if the key's visible value differs from `before`. Does not wait for the
   * callback.
   */
  #tell(key: string, before: Held<V> | undefined): void {
    const { onChange } = this.#settings;
    if (onChange === undefined || this.signal.aborted) return;
    const old = before?.isKnown === true ? before.bytes : undefined;
    const held = this.#entries.get(key);
    const now = this.#alive(held)?.bytes;
    if (held !== undefined) held.isKnown = now !== undefined;
    if (isSame(old, now)) return;
    callGuarded(() => onChange(key, this.get(key)), 'An onChange');
  }

  #alive(held: Held<V> | undefined): Held<V> | undefined {
    if (held?.bytes === undefined) return undefined;
    if (held.expiresAtMs === undefined) return held;
    return held.expiresAtMs > this.#parts.connection.wallMs() ? held : undefined;
  }

  /** Calls `onChange` for values that the local clock has hidden or made visible again. */
  #sweep(): void {
    const nowMs = this.#parts.connection.wallMs();
    if (nowMs < this.#sweepAtMs) return;
    this.#sweepAtMs = Infinity;
    this.#entries.forEach((held, key) => {
      this.#sweepInTimeFor(held, nowMs);
      if (held.isKnown !== isVisible(held, nowMs)) this.#tell(key, held);
    });
  }

  /**
   * Ensures that a sweep runs when this entry expires. A hidden value is checked by every sweep,
   * because a clock correction would bring it back.
   */
  #sweepInTimeFor({ expiresAtMs = Infinity }: Held<V>, nowMs: number): void {
    this.#sweepAtMs = Math.min(this.#sweepAtMs, expiresAtMs > nowMs ? expiresAtMs : 0);
  }
}

function isVisible({ bytes, expiresAtMs = Infinity }: Held<unknown>, nowMs: number): boolean {
  return bytes !== undefined && expiresAtMs > nowMs;
}

function isSame(a: Uint8Array | undefined, b: Uint8Array | undefined): boolean {
  return a === undefined || b === undefined ? a === b : Buffer.compare(a, b) === 0;
}

function endedBy(cause: unknown): KvError {
  const code = cause instanceof KvError ? cause.code : 'INTERNAL';
  const message = `This cached copy has ended, and would answer with old values: ${messageOf(cause)}`;
  const advice =
    'Call cached again. Its option signal ends the copy; timeoutMs bounds only the start.';
  return new KvError(code, message, { cause, advice });
}
