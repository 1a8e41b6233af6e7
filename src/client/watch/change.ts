import type { Version } from '../../core/records/version.js';
import type { Entry, Key } from '../options.js';

export interface WatchOptions {
  /** The keys that start with this. Default, without `gte`, `lt` and `key`: all keys. */
  readonly prefix?: Key | undefined;
  /** Instead of `prefix`: the lowest key. Default: no bound. */
  readonly gte?: Key | undefined;
  /** Instead of `prefix`: the first key after the range. Default: no bound. */
  readonly lt?: Key | undefined;
  /** Instead of a range: one key. Default: none. */
  readonly key?: Key | undefined;
  /**
   * - `'everything'`, the default: a `reset`, the keys that are there, and then changes.
   * - `'now'`: only changes. No write is missed that begins after the first `resolved`.
   * - the `token` of a change of the same keys: what came after it, perhaps with repeats.
   */
  readonly from?: 'everything' | 'now' | (string & {}) | undefined;
  /** Leaves out the values. Default: false. */
  readonly keysOnly?: boolean | undefined;
  /**
   * ONE costs less, but versions of a key may go back, and a delivered write may still be lost.
   * Default: QUORUM, whatever the defaults of the Kv are.
   */
  readonly consistency?: 'QUORUM' | 'ONE' | undefined;
  /** Ends the watch, which then rejects with CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

/** What a watch delivers. */
export type Change<V> = PutChange<V> | DeleteChange | ResetChange | ResolvedChange;

interface Resumable {
  /** Save it once this change is handled. A watch with it as `from` misses nothing that follows. */
  readonly token: string;
}

/** The newest value of a key. If the codec cannot decode it, reading `value` throws. */
export interface PutChange<V> extends Resumable, Omit<Entry<V>, 'receipt'> {
  readonly type: 'put';
}

/** The key is gone. It may be one that was never delivered. */
export interface DeleteChange extends Resumable, Pick<Entry<unknown>, 'key' | 'keyText'> {
  readonly type: 'delete';
  /**
   * Nodes forget the version of a delete after some minutes. Then this is the last one that the
   * watch remembers of the key, or else zero.
   */
  readonly version: Version;
}

/** Forget everything: all keys come anew. One that has not come by the next `resolved` is gone. */
export interface ResetChange extends Resumable {
  readonly type: 'reset';
}

/** Every write acknowledged at QUORUM or above before `atMs` has been delivered, or a newer one. */
export interface ResolvedChange extends Resumable {
  readonly type: 'resolved';
  /** Milliseconds since 1970, by the clock of a node. */
  readonly atMs: number;
}

export interface CachedOptions<V = unknown> extends Omit<
  WatchOptions,
  'from' | 'keysOnly' | 'signal'
> {
  /**
   * How long to wait for the copy to be complete, 1 to 86,400,000. Then the call rejects with
   * TIMED_OUT. It has no effect later. Default: no limit.
   */
  readonly timeoutMs?: number | undefined;
  /** Ends the copy, also long after its start, which `timeoutMs` does not. Default: none. */
  readonly signal?: AbortSignal | undefined;
  /**
   * Called when the copy has got a new value of `key`, or with undefined when the key is deleted
   * or, within 100 ms, has expired. Not called for the keys of the start. If it fails, the process
   * emits a warning, and the copy goes on. Default: none.
   */
  readonly onChange?: ((key: string, value: V | undefined) => unknown) | undefined;
}

/**
 * A copy of some keys in this process, which follows the cluster. While the cluster cannot be
 * reached it answers as before, and `resolved` says how old that is. Expired values are left out,
 * and so are keys that are not UTF-8 text. Each read decodes anew, so you may change what you get.
 *
 * If the `signal` option, an error or the end of the connection has ended the copy, reads throw a
 * KvError. After its own `close` it keeps its last state.
 */
export interface Cached<V> extends Iterable<[string, V]>, AsyncDisposable {
  /** The value in the copy; undefined if the key is absent. Asks no node. */
  get(key: string): V | undefined;
  /** Whether the copy has the key. Asks no node. */
  has(key: string): boolean;
  /** Counts the keys one by one. */
  readonly size: number;
  /** The copy has every write acknowledged at QUORUM or above before this time, in ms since 1970. */
  readonly resolved: number;
  /** Fires when it no longer follows the cluster. Its reason says why. */
  readonly signal: AbortSignal;
  /** Stops following. */
  close(): Promise<void>;
}
