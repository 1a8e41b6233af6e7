// Decodes and re-encodes values for every kind of read-modify-write, such as `kv.atomic` and
// transactions. Decoding and encoding again can lose data, for example fields that a schema does
// not know. This file ensures that what a callback leaves unchanged keeps its stored form, and that
// an unchanged value is not written at all.

import { isDeepStrictEqual } from 'node:util';
import { invalidArgument } from '../../core/errors.js';
import { checkValue } from '../../core/limits.js';
import type { ItemWrite, ValueWithExpiry } from '../../core/transactions/transaction.js';
import { decodeText, isThenable, type Codec } from '../codec.js';
import type { Connection } from '../connection.js';
import { jsonFormatOf } from '../lossy-json.js';
import { decodeValue, encodeValue } from '../requests/entry.js';
import { isObject } from '../requests/request-options.js';
import type { Lifetime } from '../transactions/transaction-types.js';
import { JsonEditor, mergeEncoded, type JsonSnapshot } from './json-editor.js';

/** A value that a callback has received, and the stored value that it was decoded from. */
export interface OriginalValue<V = unknown> {
  readonly codec: Codec<V>;
  readonly key: Uint8Array;
  readonly stored: ValueWithExpiry | undefined;
  /** The decoded value, which the callback may modify in place. */
  readonly value: V | undefined;
  /** What the JSON editor needs to find the changes later. Set only for a built-in JSON codec. */
  readonly snapshot?: JsonSnapshot | undefined;
}

export interface EditOptions extends Lifetime {
  readonly keepTtl?: boolean | undefined;
  /** Whether returning an equal copy of the value removes the expiry, as a changed value does. */
  readonly copyRemovesExpiry?: boolean;
}

/** Decodes values for one run of a callback, and turns the callback's results into writes. */
export class ValueEditor {
  #json: JsonEditor | undefined;

  constructor(private readonly connection: Connection) {}

  /** Decodes a stored value for the callback, and remembers what {@link write} needs to compare. */
  read<V>(codec: Codec<V>, key: Uint8Array, stored: ValueWithExpiry | undefined): OriginalValue<V> {
    if (stored === undefined) return { codec, key, stored, value: undefined };
    const value = decodeCopy(codec, stored.value, key);
    if (isThenable(value))
      throw invalidArgument('codec', 'must return the value itself, not a promise of it');
    const format = jsonFormatOf(codec);
    if (format === undefined) return { codec, key, stored, value };
    this.#json ??= new JsonEditor(this.connection.strict);
    const snapshot = this.#json.add(value, decodeText(stored.value) as string, format);
    return { codec, key, stored, value, snapshot };
  }

  /** Returns the write that replaces `original` with `next`, or undefined if none is needed. */
  write<V>(
    original: OriginalValue<V>,
    next: V | undefined,
    options: EditOptions,
  ): ItemWrite | undefined {
    const { stored } = original;
    if (next === undefined) return stored === undefined ? undefined : { kind: 'delete' };
    const value = this.#encode(original, next);
    const keepsExpiry = options.keepTtl === true && isExpiring(stored);
    const { ttlMs, expiresAtMs } = keepsExpiry ? (stored as Lifetime) : options;
    // If the bytes are unchanged, a write is needed only to set or remove an expiry.
    if (stored !== undefined && Buffer.compare(value, stored.value) === 0) {
      if (keepsExpiry) return undefined;
      const isCopy = !Object.is(next, original.value);
      const removesExpiry = options.copyRemovesExpiry === true && isCopy && isExpiring(stored);
      const setsExpiry = isExpiring(options);
      if (!setsExpiry && !removesExpiry) return undefined;
    }
    const problem = checkValue(value.length, this.connection.limits);
    if (problem !== undefined) throw problem;
    return { kind: 'put', value, ttlMs, expiresAtMs };
  }

  /** Encodes `next`. The result shares no memory with it. */
  #encode<V>(original: OriginalValue<V>, next: V): Uint8Array {
    const { codec, stored, snapshot } = original;
    // An unchanged primitive keeps its stored bytes. An object may have been modified in place.
    if (stored && !isObject(next) && Object.is(next, original.value)) return stored.value;
    const format = jsonFormatOf(codec);
    if (format === undefined && stored && isObject(next))
      return encodeWithCustomCodec(original, stored.value, next, this.connection.strict);
    // The JSON editor applies the callback's changes to the stored text. It returns undefined if
    // decoding lost nothing, so that ordinary encoding will do.
    const merged = format && this.#json?.encode(codec, format, snapshot, next);
    return merged === undefined ? new Uint8Array(encodeValue(codec, next)) : Buffer.from(merged);
  }
}

/** Whether `lifetime` has an expiry, in either form. */
export function isExpiring(lifetime: Lifetime | undefined): boolean {
  return (lifetime?.expiresAtMs ?? lifetime?.ttlMs) !== undefined;
}

/**
 * Decodes a copy, because a codec may return the bytes themselves, which the callback may modify.
 */
function decodeCopy<V>(codec: Codec<V>, bytes: Uint8Array, key: Uint8Array): V {
  return decodeValue(codec, Buffer.from(bytes), key);
}

/**
 * Encodes `next` with a codec that is not a built-in JSON codec. Such a codec may drop data. Say
 * that `{"a":1,"b":2}` is stored, the codec knows only `a`, and the callback sets `a` to 5:
 *
 * 1. Decoding and encoding the stored bytes gives the *baseline*, `{"a":1}`.
 * 2. Encoding `next` gives `{"a":5}`. If that equaled the baseline, nothing would have changed.
 * 3. If the bytes are JSON, the difference is merged into the stored bytes: `{"a":5,"b":2}`.
 */
function encodeWithCustomCodec<V>(
  { codec, key, value }: OriginalValue<V>,
  stored: Uint8Array,
  next: V,
  strict: boolean,
): Uint8Array {
  const encode = (input: V): Buffer => Buffer.from(encodeValue(codec, input));
  // JSON objects and arrays begin with a bracket, perhaps after whitespace.
  const mayBeJson = /^\s*[[{]/.test(Buffer.from(stored.subarray(0, 16)).toString('latin1'));
  const isSameObject = next === value;
  // The callback built a new object, and only JSON can be merged.
  if (!isSameObject && !mayBeJson) return encode(next);
  const storedValue = decodeCopy(codec, stored, key);
  // The callback returned the object that it received, without modifying it.
  if (isSameObject && isEqualData(next, storedValue)) return stored;
  let baseline: Buffer;
  try {
    baseline = encode(storedValue);
  } catch {
    // The codec cannot encode its own output, so there is no baseline. Compare the values instead.
    return isDeepStrictEqual(next, storedValue) ? stored : encode(next);
  }
  const encoded = encode(next);
  if (encoded.equals(baseline)) return stored;
  // A merge is impossible without JSON, and needless if the codec reproduces the stored bytes.
  if (!mayBeJson || baseline.equals(stored)) return encoded;
  const reencode = (bytes: Uint8Array): Buffer => encode(decodeCopy(codec, bytes, key));
  return mergeEncoded({ stored, read: baseline, next: encoded }, reencode, strict) ?? encoded;
}

/**
 * Whether the values are equal and contain no class instance, whose private state could hide a
 * change. `structuredClone` drops an instance's class, so the second comparison fails for one.
 */
function isEqualData(a: unknown, b: unknown): boolean {
  try {
    return isDeepStrictEqual(a, b) && isDeepStrictEqual(a, structuredClone(b));
  } catch {
    return false;
  }
}
