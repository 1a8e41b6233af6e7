// Converts between the keys that the application uses and the keys that the cluster stores.

import { Buffer } from 'node:buffer';
import { invalidArgument } from '../../core/errors.js';
import { checkKey, type Limits } from '../../core/limits.js';
import { isBytes, getSharedGlobal } from '../../core/realms.js';
import { encodeText, typeOf } from './codecs/codec.js';
import type { Key } from './types/options.js';

/** Returns `prefix` followed by `key`. The result is a copy, so the caller may reuse its bytes. */
export function prefixKey(prefix: Uint8Array, key: Key, field = 'key'): Uint8Array {
  if (typeof key !== 'string' && !isBytes(key)) {
    throw invalidArgument(field, `must be a string or a Uint8Array, got ${typeOf(key)}`);
  }
  const unprefixed = typeof key === 'string' ? encodeText(field, key) : key;
  // A string has just been encoded into a new buffer, which needs no second copy.
  if (prefix.length === 0 && unprefixed !== key) return unprefixed;
  const bytes = Buffer.allocUnsafe(prefix.length + unprefixed.length);
  if (prefix.length > 0) bytes.set(prefix);
  bytes.set(unprefixed, prefix.length);
  return bytes;
}

/** Like {@link prefixKey}, but throws if the key is empty or too long. */
export function toStoredKey(prefix: Uint8Array, key: Key, limits: Limits): Uint8Array {
  const bytes = prefixKey(prefix, key);
  const problem =
    bytes.length === prefix.length && prefix.length > 0
      ? invalidArgument('key', 'must not be empty')
      : checkKey(bytes, limits);
  if (problem !== undefined) throw problem;
  return bytes;
}

/**
 * Returns a stored key without its prefix, tagged with that prefix for {@link namespaceOf}. The
 * result is a copy, because a subarray would keep a whole scan page in memory.
 */
export function stripPrefix(prefix: Uint8Array, key: Uint8Array): Uint8Array {
  const start = prefix.length;
  const unprefixed = new Uint8Array(key.length - start);
  // For short keys this loop is faster than `set`.
  for (let i = 0; i < unprefixed.length; i++) unprefixed[i] = key[start + i] as number;
  return new SharedNamespaceTag(unprefixed, prefix) as unknown as Uint8Array;
}

/**
 * Returns the prefix that {@link stripPrefix} removed from `key`, or undefined if `key` did not
 * come from that function.
 */
export function namespaceOf(key: unknown): Uint8Array | undefined {
  return SharedNamespaceTag.prefixOf(key);
}

/**
 * A base class whose constructor returns its argument. That object becomes `this` in a subclass,
 * which can therefore add private fields to an existing object.
 */
// oxlint-disable-next-line typescript/no-extraneous-class
class ReturnsArgument {
  constructor(target: object) {
    return target;
  }
}

/**
 * Tags a key's bytes with the prefix of its namespace, in a private field. This lets a transaction
 * detect an entry from another namespace, even in a copy such as `{ ...entry }`. A WeakMap would do
 * the same, but would slow down scans.
 */
class NamespaceTag extends ReturnsArgument {
  readonly #prefix: Uint8Array;

  constructor(key: Uint8Array, prefix: Uint8Array) {
    super(key);
    this.#prefix = prefix;
  }

  static prefixOf(key: unknown): Uint8Array | undefined {
    return isBytes(key) && #prefix in key ? key.#prefix : undefined;
  }
}

// All copies of this package in a process must use one class, to read each other's tags.
const SharedNamespaceTag = getSharedGlobal('KeyOfNamespace', NamespaceTag);
