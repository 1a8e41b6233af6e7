import { invalidArgument } from '../../core/errors.js';
import type { RecordFields } from '../../core/records/record.js';
import {
  checkKeyCount,
  type PartWrite,
  type PutWrite,
} from '../../core/transactions/transaction.js';
import { checkSynchronous, typeOf } from '../codec.js';
import { ownKey, storedKey } from '../keys.js';
import type { Entry, Key } from '../options.js';
import type { KeyspaceParts } from '../sessions/session-kv.js';
import { decodeValue, encodeValue, entryOf } from '../requests/entry.js';
import { named } from '../requests/items.js';
import { checkFlag, checkFunction, lifetimeOf, planRequest } from '../requests/request-options.js';
import type { Held } from '../ordering/draft.js';
import { RetryContext } from '../ordering/retry-context.js';
import { ValueEditor } from '../updates/value-editor.js';
import { presentIn, readSnapshot, updateKeys } from './multi-key.js';
import type {
  AtomicTogetherOptions,
  KeyIn,
  KvOf,
  Lifetime,
  TransactionOptions,
  UpdatedTogether,
} from './transaction-types.js';
import { checkOptions, KNOWN } from '../requests/known-options.js';
import { latin1Of } from '../../core/bytes.js';

/** The key of the hidden property in which a Kv exposes its {@link Transactor}. */
export const TRANSACTOR = Symbol.for('quorate.transactor');

/**
 * The internal side of one Kv for multi-key operations. It implements `kv.snapshot` and multi-key
 * `kv.atomic`, and gives transactions and sagas the Kv's connection, namespace prefix and codec. A
 * *stored key* is a key with that prefix.
 */
export class Transactor<V> {
  constructor(readonly parts: KeyspaceParts<V>) {}

  /**
   * Runs `work` as one LINEARIZABLE call with a single deadline. `close` waits for it to finish.
   */
  async call<T>(
    options: TransactionOptions,
    work: (retry: RetryContext) => Promise<T>,
  ): Promise<T> {
    const { connection, profile } = this.parts;
    const { timeoutMs, signal } = options;
    const plan = planRequest(profile.write, { consistency: 'LINEARIZABLE', timeoutMs, signal });
    connection.checkOpen(plan.isStep);
    return connection.window.during(() => work(new RetryContext(connection, plan)));
  }

  async snapshot(
    keys: readonly Key[],
    options: TransactionOptions,
  ): Promise<(Entry<V> | undefined)[]> {
    const stored = storedKeys(keys, (key) => this.storedKey(key));
    checkOptions(this.parts.connection, 'snapshot', KNOWN.deadline, options);
    const held = await this.call(options, (retry) => readSnapshot(retry, stored));
    return stored.map((key, at) => this.entryOf(key, presentIn(held[at])));
  }

  async atomic(
    keys: readonly (Key | KeyIn<unknown>)[],
    update: (current: unknown[]) => readonly unknown[],
    options: AtomicTogetherOptions,
  ): Promise<UpdatedTogether<unknown>> {
    const owners: Transactor<unknown>[] = [];
    const stored = storedKeys(keys, (given) => {
      const [owner, key] = this.#ownerOf(given);
      owners.push(owner);
      return owner.storedKey(key);
    });
    const ownerAt = (at: number) => owners[at] as Transactor<unknown>;
    checkFunction('update', update);
    checkOptions(this.parts.connection, 'atomic', KNOWN.atomicTogether, options);
    const { ttlMs, keepTtl = false, shareCommit = false } = options;
    checkFlag('shareCommit', shareCommit);
    checkFlag('keepTtl', keepTtl);
    const editOptions = { ...lifetimeOf({ ttlMs }), keepTtl };
    let values: unknown[] = [];
    // This may run several times. `values` ends up holding the result of the last run.
    const change = (held: Held): (PartWrite | undefined)[] => {
      const editor = new ValueEditor(this.parts.connection);
      const originals = stored.map((key, at) =>
        editor.read(ownerAt(at).parts.codec, key, held[at]),
      );
      values = checkedValues(update(originals.map(({ value }) => value)), stored.length);
      return originals.map((original, at) => editor.write(original, values[at], editOptions));
    };
    const { version, versions } = await this.call(options, (retry) =>
      updateKeys(retry, stored, change, { needsOneVersion: !shareCommit }),
    );
    return { values, version, versions, changed: version !== undefined };
  }

  /** Returns the Transactor of another Kv. Throws unless it belongs to the same connection. */
  of<T>(kv: KvOf<T>): Transactor<T> {
    const other = (kv as { [TRANSACTOR]?: Transactor<T> } | undefined)?.[TRANSACTOR];
    if (other?.parts.connection === this.parts.connection) return other;
    throw invalidArgument(
      'kv',
      'must be made from the same connection, as by namespace or withCodec',
    );
  }

  storedKey(key: Key): Uint8Array {
    return storedKey(this.parts.prefix, key, this.parts.connection.limits);
  }

  /** Validates the expiry options of a put that will be sent later. */
  checkLifetime(options: Lifetime): Lifetime {
    const lifetime = lifetimeOf(options);
    const agoMs = Math.floor(this.parts.connection.wallMs()) - (lifetime.expiresAtMs ?? Infinity);
    if (agoMs >= 0) throw invalidArgument('expiresAtMs', `has passed, ${agoMs} ms ago`);
    return lifetime;
  }

  /**
   * Encodes a put. It copies the value, because the caller may change the bytes before they are
   * sent.
   */
  encodePut(value: V, lifetime: Lifetime = {}): PutWrite {
    const { ttlMs, expiresAtMs } = lifetimeOf(lifetime);
    return {
      kind: 'put',
      value: Buffer.from(encodeValue(this.parts.codec, value)),
      ttlMs,
      expiresAtMs,
    };
  }

  entryOf(key: Uint8Array, fields: RecordFields | undefined): Entry<V> | undefined {
    if (fields === undefined) return undefined;
    // Decode a copy, because a codec may return the bytes themselves and the caller may change
    // them.
    const value = decodeValue(this.parts.codec, Buffer.from(fields.value), key);
    return entryOf(ownKey(this.parts.prefix, key), value, fields);
  }

  /** Resolves a bare key or a `[kv, key]` pair to the key and the Transactor that it belongs to. */
  #ownerOf(given: Key | KeyIn<unknown>): readonly [Transactor<unknown>, Key] {
    if (!Array.isArray(given)) return [this, given as Key];
    if (given.length !== 2)
      throw invalidArgument('key', 'must be a key, or a pair of a Kv and a key');
    const [kv, key] = given as unknown as KeyIn<unknown>;
    return [this.of(kv), key];
  }
}

/** Converts `keys` to stored keys. Throws if their number is invalid or there are duplicates. */
function storedKeys<K>(keys: readonly K[], storedKeyOf: (key: K) => Uint8Array): Uint8Array[] {
  if (!Array.isArray(keys)) throw invalidArgument('keys', `must be an array, got ${typeOf(keys)}`);
  const bad = checkKeyCount(keys.length);
  if (bad !== undefined) throw bad;
  const stored = Array.from(keys, (key: K, at) => named(`keys[${at}]`, () => storedKeyOf(key)));
  const names = stored.map((key) => latin1Of(key));
  const twice = names.findIndex((name, at) => names.indexOf(name) < at);
  if (twice < 0) return stored;
  throw invalidArgument('keys', `must all be different, but keys[${twice}] repeats an earlier one`);
}

/**
 * Checks that `update` returned one value per key. A value omitted by mistake would delete its key.
 */
function checkedValues<V>(values: readonly V[], count: number): V[] {
  checkSynchronous(values);
  if (Array.isArray(values) && values.length === count) return [...(values as V[])];
  throw invalidArgument('update', `must return an array of ${count} values, one for each key`);
}
