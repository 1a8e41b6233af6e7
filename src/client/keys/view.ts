import { invalidArgument, type KvError } from '../../core/errors.js';
import { checkValue } from '../../core/limits.js';
import type { Codec } from '../api/codecs/codec.js';
import { decodeValue, buildEntry, encodeValue } from '../api/entry.js';
import { stripPrefix, prefixKey, toStoredKey } from '../api/stored-keys.js';
import type { Kv } from '../api/types/kv.js';
import type {
  KvDefaults,
  Entry,
  ReadOptions,
  PutOptions,
  BatchOptions,
  Key,
} from '../api/types/options.js';
import type { KvOf } from '../api/types/transactions.js';
import { listOptions, DEFAULTS, checkDefaults } from '../api/unknown-options.js';
import type { Connection } from '../connection/connection.js';
import { throwIfCancelled } from '../../core/signals.js';
import { toUnsentError } from '../requests/failure-summary.js';
import { recordLockAge } from '../requests/lock-age.js';
import type { Backlog } from '../requests/ordering/backlog.js';
import {
  type RequestPlan,
  type Profile,
  applyDefaults,
  planRequest,
} from '../requests/request-plan.js';
import { getRequestState } from '../requests/request-state.js';
import type { RecordReader } from '../requests/requests.js';

const DEFAULTS_OPTIONS = listOptions<KvDefaults>()(DEFAULTS);

// An adapter and its Kv may come from different releases of this package. So the strings of these
// symbols must not change, and neither must the members that adapters use: `parts` (a Kv's view),
// the view's `connection`, `prefix` and `profile`, and the connection's `call`, `nowMs` and
// `wallMs`.
export const INTERNALS = Symbol.for('quorate.transactor');
export const ALLOW_WHILE_CLOSING = Symbol.for('quorate.forSteps');

/**
 * The state behind a Kv: the keys under one prefix, with one codec and one set of default options.
 */
export class View<V> {
  /** The default plan of `cas`, `atomic` and counters, which are always LINEARIZABLE. */
  readonly linearizablePlan: RequestPlan;
  /** Turn a stored record into the result of `get` and of `getEntry`, respectively. */
  readonly valueReader: RecordReader<V>;
  readonly entryReader: RecordReader<Entry<V>>;
  /** The connection's batches that have items which are not started yet. */
  readonly #backlog: Backlog;

  constructor(
    readonly connection: Connection,
    readonly prefix: Uint8Array,
    readonly codec: Codec<V>,
    /** The default plans for reads and for writes. */
    readonly profile: Profile,
    /** `Keyspace`, for {@link toKv}. It is passed in, because this layer cannot import it. */
    private readonly KvClass: new <T>(view: View<T>) => Kv<T>,
  ) {
    this.#backlog = getRequestState(connection).backlog;
    this.linearizablePlan = { ...profile.write, level: 'LINEARIZABLE' };
    this.valueReader = { read: (key, fields) => decodeValue(codec, fields.value, key) };
    this.entryReader = {
      read: (key, fields, receipt, lockAgeMs) => {
        const value = decodeValue(codec, fields.value, key);
        const entry = buildEntry(stripPrefix(prefix, key), value, fields, receipt);
        // For a lock's key, the node reports the record's age. It is kept outside the public entry.
        if (lockAgeMs !== undefined) recordLockAge(entry, lockAgeMs);
        return entry;
      },
    };
  }

  toKv(): Kv<V> {
    return new this.KvClass(this);
  }

  namespace(prefix: string): View<V> {
    const bytes = prefixKey(this.prefix, prefix, 'prefix');
    if (bytes.length === this.prefix.length) throw invalidArgument('prefix', 'must not be empty');
    return new View(this.connection, bytes, this.codec, this.profile, this.KvClass);
  }

  withCodec<T>(codec: Codec<T>): View<T> {
    return new View(this.connection, this.prefix, codec, this.profile, this.KvClass);
  }

  /** Returns the view of another Kv. Throws unless it belongs to the same connection. */
  sibling<T>(kv: KvOf<T>): View<T> {
    const other = (kv as { [INTERNALS]?: { parts: View<T> } } | undefined)?.[INTERNALS]?.parts;
    if (other?.connection === this.connection) return other;
    throw invalidArgument(
      'kv',
      'must be derived from the same connection, for example with namespace or withCodec',
    );
  }

  /** Applies the defaults that the application passed to `method`. */
  withDefaults(method: string, defaults: KvDefaults = {}): View<V> {
    checkDefaults(method, DEFAULTS_OPTIONS, defaults);
    const profile = applyDefaults(this.profile, defaults);
    return new View(this.connection, this.prefix, this.codec, profile, this.KvClass);
  }

  /** Sets `fields` in the default plans of both reads and writes. */
  withPlan(fields: Partial<RequestPlan>): View<V> {
    const { read, write } = this.profile;
    const profile = { read: { ...read, ...fields }, write: { ...write, ...fields } };
    return new View(this.connection, this.prefix, this.codec, profile, this.KvClass);
  }

  /**
   * Merges `options` into the defaults in `base`. Throws if they are invalid, the connection is
   * closing, or the signal is already aborted. `expect` is the encoded condition of a
   * compare-and-set.
   */
  buildPlan(
    base: RequestPlan,
    options: (ReadOptions & PutOptions) | BatchOptions | undefined,
    expect?: Uint8Array,
  ): RequestPlan {
    const plan = planRequest(base, options, expect);
    try {
      this.connection.checkOpen(plan.isStep);
      throwIfCancelled(plan.signal);
    } catch (error) {
      // A request with a `version` repeats an earlier write, so its outcome is unknown even though
      // nothing was sent now.
      throw toUnsentError(error as KvError, plan.version);
    }
    return plan;
  }

  /** Returns the key with this view's prefix. Throws if it is empty or too long. */
  storedKey(key: Key): Uint8Array {
    return toStoredKey(this.prefix, key, this.connection.limits);
  }

  /**
   * Returns the stored key for a request that is about to start. An earlier batch may still have
   * unsent items for the same key. They are started first, to preserve call order.
   */
  prepareKey(key: Key): Uint8Array {
    const bytes = this.storedKey(key);
    this.#backlog.startBefore(bytes);
    return bytes;
  }

  encode(value: V): Uint8Array {
    const bytes = encodeValue(this.codec, value);
    const problem = checkValue(bytes.length, this.connection.limits);
    if (problem !== undefined) throw problem;
    return bytes;
  }

  /** Encodes into a copy, because a batch may send the value after the caller has changed it. */
  encodeCopy(value: V): Uint8Array {
    return new Uint8Array(this.encode(value));
  }
}

export function viewOf<V>(kv: Kv<V>): View<V> {
  return (kv as Kv<V> & { [INTERNALS]: { parts: View<V> } })[INTERNALS].parts;
}

/**
 * Returns a view of `kv` that keeps working while the connection closes, as do views derived from
 * it. Use it only inside `Connection.call`, which rejects new calls during `close` and makes
 * `close` wait for running ones.
 */
export function allowWhileClosing<V>(kv: Kv<V>): Kv<V> {
  return (kv as Kv<V> & { [ALLOW_WHILE_CLOSING](): Kv<V> })[ALLOW_WHILE_CLOSING]();
}
