import { invalidArgument } from '../../core/errors.js';
import type { RecordFields } from '../../core/records/record.js';
import {
  checkKeyCount,
  type ItemWrite,
  type PutWrite,
} from '../../core/transactions/transaction.js';
import { checkSynchronous, typeOf } from '../api/codecs/codec.js';
import { stripPrefix } from '../api/stored-keys.js';
import type { Kv } from '../api/types/kv.js';
import type { Entry, Key } from '../api/types/options.js';
import { decodeValue, encodeValue, buildEntry } from '../api/entry.js';
import { withErrorPath, checkFlag, checkFunction } from '../api/checks.js';
import { DEADLINE_OPTIONS } from '../keys/single-key.js';
import { type View, INTERNALS } from '../keys/view.js';
import { parseLifetime, planRequest } from '../requests/request-plan.js';
import type { KeyValues } from './coalescing/draft.js';
import { RetryContext } from './coalescing/retry-context.js';
import { applyUpdate } from './updates/apply-update.js';
import { unlessTombstone, readSnapshot, updateKeys } from './multi-key.js';
import type {
  AtomicTogetherOptions,
  KeyIn,
  KvOf,
  Lifetime,
  TransactionOptions,
  UpdatedTogether,
} from '../api/types/transactions.js';
import { checkOptions, listOptions, LIFETIME } from '../api/unknown-options.js';
import { toLatin1 } from '../../core/bytes.js';

export const LIFETIME_OPTIONS = listOptions<Lifetime>()(LIFETIME);
const ATOMIC_TOGETHER_OPTIONS = listOptions<AtomicTogetherOptions>()([
  'timeoutMs',
  'signal',
  'ttlMs',
  'keepTtl',
  'shareCommit',
]);

/**
 * The internal side of one Kv for multi-key operations. It implements `kv.snapshot` and multi-key
 * `kv.atomic`, and gives transactions and sagas the Kv's connection, namespace prefix and codec.
 */
export class Transactor<V> {
  // The adapters of other releases in the same process read `parts`, so it keeps that name.
  constructor(readonly parts: View<V>) {}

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
    return connection.pending.track(() => work(new RetryContext(connection, plan)));
  }

  async snapshot(
    keys: readonly Key[],
    options: TransactionOptions,
  ): Promise<(Entry<V> | undefined)[]> {
    const stored = toStoredKeys(keys, (key) => this.storedKey(key));
    checkOptions(this.parts.connection, 'snapshot', DEADLINE_OPTIONS, options);
    const records = await this.call(options, (retry) => readSnapshot(retry, stored));
    return stored.map((key, index) => this.decodeEntry(key, unlessTombstone(records[index])));
  }

  async atomic(
    keys: readonly (Key | KeyIn<unknown>)[],
    update: (current: unknown[]) => readonly unknown[],
    options: AtomicTogetherOptions,
  ): Promise<UpdatedTogether<unknown>> {
    // The Transactor of each key, whose namespace and codec apply to it.
    const owners: Transactor<unknown>[] = [];
    const stored = toStoredKeys(keys, (keyOrPair) => {
      const [owner, key] = this.#resolveKey(keyOrPair);
      owners.push(owner);
      return owner.storedKey(key);
    });
    const ownerAt = (index: number) => owners[index] as Transactor<unknown>;
    checkFunction('update', update);
    checkOptions(this.parts.connection, 'atomic', ATOMIC_TOGETHER_OPTIONS, options);
    const { ttlMs, keepTtl = false, shareCommit = false } = options;
    checkFlag('shareCommit', shareCommit);
    checkFlag('keepTtl', keepTtl);
    const editOptions = { ...parseLifetime({ ttlMs }), keepTtl };
    let values: unknown[] = [];
    // This may run several times. `values` ends up holding the result of the last run.
    const change = (current: KeyValues): (ItemWrite | undefined)[] => {
      const applied = applyUpdate(
        this.parts.connection,
        stored.map((key, at) => ({ codec: ownerAt(at).parts.codec, key, stored: current[at] })),
        (old) => checkUpdateResult(update(old), stored.length),
        editOptions,
      );
      values = applied.values;
      return applied.writes;
    };
    const { writtenVersion: version, versionsAfter: versions } = await this.call(options, (retry) =>
      updateKeys(retry, stored, change, { needsOneVersion: !shareCommit }),
    );
    return { values, version, versions, changed: version !== undefined };
  }

  /** Returns the Transactor of another Kv. Throws unless it belongs to the same connection. */
  forKv<T>(kv: KvOf<T>): Transactor<T> {
    const other = (kv as { [INTERNALS]?: Transactor<T> } | undefined)?.[INTERNALS];
    if (other?.parts.connection === this.parts.connection) return other;
    throw invalidArgument(
      'kv',
      'must be derived from the same connection, for example with namespace or withCodec',
    );
  }

  storedKey(key: Key): Uint8Array {
    return this.parts.storedKey(key);
  }

  /** Validates the expiry options of a put that will be sent later. */
  checkLifetime(options: Lifetime): Lifetime {
    const lifetime = parseLifetime(options);
    // Without `expiresAtMs`, this is -Infinity and the check passes.
    const agoMs = Math.floor(this.parts.connection.wallMs()) - (lifetime.expiresAtMs ?? Infinity);
    if (agoMs >= 0) throw invalidArgument('expiresAtMs', `is ${agoMs} ms in the past`);
    return lifetime;
  }

  /**
   * Encodes a put. It copies the value, because the caller may change the bytes before they are
   * sent.
   */
  encodePut(value: V, lifetime: Lifetime = {}): PutWrite {
    const { ttlMs, expiresAtMs } = parseLifetime(lifetime);
    return {
      kind: 'put',
      value: Buffer.from(encodeValue(this.parts.codec, value)),
      ttlMs,
      expiresAtMs,
    };
  }

  decodeEntry(key: Uint8Array, fields: RecordFields | undefined): Entry<V> | undefined {
    if (fields === undefined) return undefined;
    // Decode a copy, because a codec may return the bytes themselves and the caller may change
    // them.
    const value = decodeValue(this.parts.codec, Buffer.from(fields.value), key);
    return buildEntry(stripPrefix(this.parts.prefix, key), value, fields);
  }

  /** Resolves a bare key or a `[kv, key]` pair to the key and the Transactor that it belongs to. */
  #resolveKey(keyOrPair: Key | KeyIn<unknown>): readonly [Transactor<unknown>, Key] {
    if (!Array.isArray(keyOrPair)) return [this, keyOrPair as Key];
    if (keyOrPair.length !== 2)
      throw invalidArgument('key', 'must be a key, or a pair of a Kv and a key');
    const [kv, key] = keyOrPair as unknown as KeyIn<unknown>;
    return [this.forKv(kv), key];
  }
}

/** Converts `keys` to stored keys. Throws if their number is invalid or there are duplicates. */
function toStoredKeys<K>(keys: readonly K[], resolveKey: (key: K) => Uint8Array): Uint8Array[] {
  if (!Array.isArray(keys)) throw invalidArgument('keys', `must be an array, got ${typeOf(keys)}`);
  const problem = checkKeyCount(keys.length);
  if (problem !== undefined) throw problem;
  const stored = Array.from(keys, (key: K, index) =>
    withErrorPath(`keys[${index}]`, () => resolveKey(key)),
  );
  const names = stored.map((key) => toLatin1(key));
  const duplicateIndex = names.findIndex((name, index) => names.indexOf(name) < index);
  if (duplicateIndex < 0) return stored;
  throw invalidArgument(
    'keys',
    `must all be different, but keys[${duplicateIndex}] repeats an earlier one`,
  );
}

/**
 * Checks that `update` returned one value per key. A value omitted by mistake would delete its key.
 */
function checkUpdateResult<V>(values: readonly V[], count: number): V[] {
  checkSynchronous(values);
  if (Array.isArray(values) && values.length === count) return [...(values as V[])];
  throw invalidArgument('update', `must return an array of ${count} values, one for each key`);
}

/** Returns the internal object through which a Kv runs transactions. */
export function transactorOf<V>(kv: Kv<V>): Transactor<V> {
  return (kv as Kv<V> & { [INTERNALS]: Transactor<V> })[INTERNALS];
}
