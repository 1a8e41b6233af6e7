import { invalidArgument } from '../core/errors.js';
import { checkKey, type Limits } from '../core/limits.js';
import { isBytes, sharedByAllCopies } from '../core/realms.js';
import { encodeText, typeOf } from './codec.js';
import type { Key } from './options.js';

/** The key with the prefix of its namespace. A copy, so the caller may change its own bytes. */
export function keyBytes(prefix: Uint8Array, key: Key, field = 'key'): Uint8Array {
  if (typeof key !== 'string' && !isBytes(key)) {
    throw invalidArgument(field, `must be a string or a Uint8Array, got ${typeOf(key)}`);
  }
  const own = typeof key === 'string' ? encodeText(field, key) : key;
  if (prefix.length === 0 && own !== key) return own;
  const bytes = Buffer.allocUnsafe(prefix.length + own.length);
  if (prefix.length > 0) bytes.set(prefix);
  bytes.set(own, prefix.length);
  return bytes;
}

/** As {@link keyBytes}, but throws if the key is too long, or empty apart from the prefix. */
export function storedKey(prefix: Uint8Array, key: Key, limits: Limits): Uint8Array {
  const bytes = keyBytes(prefix, key);
  const problem =
    bytes.length === prefix.length && prefix.length > 0
      ? invalidArgument('key', 'must not be empty')
      : checkKey(bytes, limits);
  if (problem !== undefined) throw problem;
  return bytes;
}

/** The key without the prefix. Copied, because a view would keep its page in memory. */
export function ownKey(prefix: Uint8Array, key: Uint8Array): Uint8Array {
  const start = prefix.length;
  const own = new Uint8Array(key.length - start);
  // For short keys this loop is faster than `set`.
  for (let i = 0; i < own.length; i++) own[i] = key[start + i] as number;
  return new KeyOfNamespace(own, prefix) as unknown as Uint8Array;
}

/** The prefix that {@link ownKey} took off. Undefined for any other bytes. */
export function namespaceOf(key: unknown): Uint8Array | undefined {
  return KeyOfNamespace.prefixOf(key);
}

/** A subclass adds its private fields to the object that this constructor returns. */
// oxlint-disable-next-line typescript/no-extraneous-class
class Given {
  constructor(target: object) {
    return target;
  }
}

/**
 * A transaction must notice an entry of another namespace, also in a copy such as `{ ...entry }`.
 * So the prefix is a private field of the key's bytes. A WeakMap would slow scans down.
 */
class OwnKeyOfNamespace extends Given {
  readonly #prefix: Uint8Array;

  constructor(key: Uint8Array, prefix: Uint8Array) {
    super(key);
    this.#prefix = prefix;
  }

  static prefixOf(key: unknown): Uint8Array | undefined {
    return isBytes(key) && #prefix in key ? key.#prefix : undefined;
  }
}

const KeyOfNamespace = sharedByAllCopies('KeyOfNamespace', OwnKeyOfNamespace);
