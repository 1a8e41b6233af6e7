// The public options and event types of `kv.watch` and `kv.cached`.

import type { KvError } from '../../../core/errors.js';
import type { Version } from '../../../core/records/version.js';
import type { Entry, Key } from './options.js';

export interface WatchOptions {
  /** Watches keys with this prefix. Default: all keys, unless `gte`, `lt` or `key` is set. */
  readonly prefix?: Key | undefined;
  /** The inclusive lower bound of a range, as an alternative to `prefix`. Default: unbounded. */
  readonly gte?: Key | undefined;
  /** The exclusive upper bound of a range, as an alternative to `prefix`. Default: unbounded. */
  readonly lt?: Key | undefined;
  /** Watches a single key instead of a range. Default: none. */
  readonly key?: Key | undefined;
  /**
   * Where to start. `'everything'` (the default) delivers a `reset`, the existing keys, and then
   * changes. `'now'` delivers only changes, including all that start after the first `resolved`.
   * A `token` from a watch of the same keys resumes after that event, possibly with duplicates.
   */
  readonly from?: 'everything' | 'now' | (string & {}) | undefined;
  /** Omits values from the events. Default: false. */
  readonly keysOnly?: boolean | undefined;
  /**
   * The consistency level. ONE is cheaper, but a key's versions may go backward and a delivered
   * write may later be lost. Default: QUORUM, regardless of the Kv's setting.
   */
  readonly consistency?: 'QUORUM' | 'ONE' | undefined;
  /** Cancels the watch, which throws CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface ExpiryWatchOptions extends WatchOptions {
  /** Sends an `expire` event when a value delivered by this watch expires. Default: false. */
  readonly expiry: boolean | undefined;
}

/** Any event that a watch can deliver, including those that require the `expiry` option. */
export type WatchChange<V> = Change<V> | ExpireChange;

/** An event delivered by a watch. */
export type Change<V> = PutChange<V> | DeleteChange | ResetChange | ResolvedChange;

interface Resumable {
  /**
   * The resume token. Save it after processing this event, and pass it as `from` to continue
   * without missing later changes.
   */
  readonly token: string;
}

/** Reports the latest value of a key. Reading `value` throws if the codec cannot decode it. */
export interface PutChange<V> extends Resumable, Omit<Entry<V>, 'receipt'> {
  readonly type: 'put';
}

/** Reports a deleted key. The watch may never have delivered a value for it. */
export interface DeleteChange extends Resumable, Pick<Entry<unknown>, 'key' | 'keyText'> {
  readonly type: 'delete';
  /**
   * The version of the delete. Nodes discard it after a few minutes; after that, this is the last
   * version that the watch remembers for the key, or zero.
   */
  readonly version: Version;
}

/**
 * Reports that a value delivered by this watch expired without being renewed. Requires the `expiry`
 * option. It arrives just before the first `resolved` event at or after `expiresAtMs`.
 */
export interface ExpireChange extends Resumable, Pick<Entry<unknown>, 'key' | 'keyText'> {
  readonly type: 'expire';
  /** The version of the expired value. */
  readonly version: Version;
  /** The expiry time in Unix milliseconds. */
  readonly expiresAtMs: number;
}

/**
 * Tells you to discard your state, because the watch is about to deliver all keys again. A key that
 * has not arrived by the next `resolved` event no longer exists.
 */
export interface ResetChange extends Resumable {
  readonly type: 'reset';
}

/**
 * Confirms that every write acknowledged at QUORUM or above before `atMs` has been delivered, or
 * superseded by a delivered write.
 */
export interface ResolvedChange extends Resumable {
  readonly type: 'resolved';
  /** The time in Unix milliseconds, according to a node's clock. */
  readonly atMs: number;
}

export interface CachedOptions<V = unknown> extends Omit<
  WatchOptions,
  'from' | 'keysOnly' | 'signal'
> {
  /**
   * The timeout for the initial load only, 1 to 86,400,000. If it elapses, the call rejects with
   * TIMED_OUT. Default: no limit.
   */
  readonly timeoutMs?: number | undefined;
  /** Stops the copy at any time, during or after the initial load. Default: none. */
  readonly signal?: AbortSignal | undefined;
  /**
   * Expires values by the copy's `resolved` time instead of the clock. During an outage the copy
   * then keeps all its values, and never drops one that was renewed in time at QUORUM or above. In
   * return, it serves an expired value until `resolved` catches up, which normally takes about two
   * seconds on three nodes. Do not use it if expiry revokes access. Default: false.
   */
  readonly serveStale?: boolean | undefined;
  /**
   * Called for each change after the initial load. `value` is undefined if the key was deleted or
   * has expired; expiry is reported within 100 ms of the value leaving the copy. If the callback
   * fails, the SDK emits a process warning and keeps updating the copy. Default: none.
   */
  readonly onChange?: ((key: string, value: V | undefined) => unknown) | undefined;
  /**
   * Called when a key gets a value that the codec cannot decode, including during the initial load.
   * The copy keeps serving the key's last good value until the stored key is deleted or expires, or
   * omits the key if it has none. Repeats of the same bad value are not reported. If the callback
   * fails, the SDK emits a process warning and keeps updating the copy.
   *
   * Default: none. Then `get` and iteration throw when they reach such a key, `has` and `size`
   * include it, and a process warning replaces its `onChange` call.
   */
  readonly onError?: ((error: KvError, key: string) => unknown) | undefined;
}

/**
 * An in-memory copy of a key range that updates automatically. It omits keys that are not valid
 * UTF-8. Every read decodes a new value, which you are free to modify.
 *
 * During an outage it receives no changes, and `resolved` shows how old it is. Values with a TTL
 * still expire by the clock, even if they were renewed in the cluster. Set `serveStale` to keep
 * them.
 *
 * Reads throw a KvError once the copy has been stopped by the `signal` option, an error or a closed
 * connection. After you call its own `close`, it stays readable, as during an outage.
 */
export interface Cached<V> extends Iterable<[string, V]>, AsyncDisposable {
  /** Returns the cached value, or undefined if the key does not exist. Sends no request. */
  get(key: string): V | undefined;
  /** Returns whether the key is in the copy. Sends no request. */
  has(key: string): boolean;
  /** The number of keys. Computing it takes linear time. */
  readonly size: number;
  /**
   * A time in Unix milliseconds. The copy includes every write acknowledged at QUORUM or above
   * before it.
   */
  readonly resolved: number;
  /** Aborted when the copy stops updating. The abort reason gives the cause. */
  readonly signal: AbortSignal;
  /** Stops updating the copy. */
  close(): Promise<void>;
}
