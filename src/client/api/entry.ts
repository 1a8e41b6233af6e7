// Converts between stored records and what the application sees. It builds the `Entry` objects that
// reads return, and calls the application's codec, turning any failure into a KvError.

import { toHex } from '../../core/bytes.js';
import { invalidArgument, KvError, messageOf } from '../../core/errors.js';
import { changedVersionOf, expiryOf, type RecordFields } from '../../core/records/record.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { isBytes } from '../../core/realms.js';
import type { Version } from '../../core/records/version.js';
import { checkObject } from './checks.js';
import { decodeText, isThenable, jsonCodec, type Codec } from './codecs/codec.js';
import { isDelete } from './delete.js';
import type { Entry } from './types/options.js';

/** `declare` emits no field, so that an entry has no property for a missing expiry or receipt. */
class StoredEntry<V> implements Entry<V> {
  declare readonly keyText: string;
  declare readonly expiresAtMs?: number;
  declare readonly receipt?: Receipt;

  constructor(
    readonly key: Uint8Array,
    readonly value: V,
    readonly version: Version,
    expiresAtMs: number | undefined,
    receipt: Receipt | undefined,
  ) {
    setKeyText(this);
    if (expiresAtMs !== undefined) this.expiresAtMs = expiresAtMs;
    if (receipt !== undefined) this.receipt = receipt;
  }
}

/** The `keyText` property of an entry whose key is not valid UTF-8. Reading it throws. */
const INVALID_KEY_TEXT: PropertyDescriptor = {
  get() {
    throw invalidArgument('key', 'is not UTF-8 text; read its bytes');
  },
};

/** Sets `keyText` as an own property, because spreading and JSON omit a class's getters. */
export function setKeyText(entry: { readonly key: Uint8Array; keyText: string }): void {
  const text = decodeKey(entry.key);
  if (text === undefined) Object.defineProperty(entry, 'keyText', INVALID_KEY_TEXT);
  else entry.keyText = text;
}

/** The fast path passes each byte as an argument, so it is only for short keys. */
const MAX_FAST_KEY_BYTES = 128;

/**
 * Decodes a key, or returns undefined if it is not UTF-8. Short ASCII keys, which are the most
 * common, take a fast path that is several times quicker than a Buffer.
 */
function decodeKey(key: Uint8Array): string | undefined {
  let bits = 0;
  for (let i = 0; i < key.length; i++) bits |= key[i] as number;
  // `bits` has its top bit set if any byte is not ASCII. Long keys also go to the general decoder.
  if (bits >= 0x80 || key.length > MAX_FAST_KEY_BYTES) return decodeText(key);
  return Reflect.apply(String.fromCharCode, undefined, key) as string;
}

export function buildEntry<V>(
  key: Uint8Array,
  value: V,
  fields: RecordFields,
  receipt?: Receipt,
): Entry<V> {
  // Applications see the version at which the value last changed. The record's own version is
  // higher if a later Paxos round accepted the same value again.
  const version = fields.changed ?? fields.version;
  return new StoredEntry(key, value, version, fields.expiresAtMs, receipt);
}

/**
 * Makes reading `value` throw `error`. A spread or `JSON.stringify` then throws too, so that a copy
 * cannot silently lack the value.
 */
export function setUndecodable<T extends { readonly value?: unknown }>(
  entry: T,
  error: unknown,
): T {
  return Object.defineProperty(entry, 'value', {
    enumerable: true,
    get() {
      throw error;
    },
  });
}

/** Builds an entry for a `keysOnly` scan from a record's header. */
export function buildKeyOnlyEntry(key: Uint8Array, header: Uint8Array): Entry<undefined> {
  return new StoredEntry(key, undefined, changedVersionOf(header), expiryOf(header), undefined);
}

/** Throws INVALID_ARGUMENT if `codec` lacks a method. */
export function checkCodec<V>(codec: Codec<V>): Codec<V> {
  checkObject('codec', codec);
  // A zod schema has `encode` and `decode` too.
  if ('~standard' in codec) throw invalidArgument('codec', 'is a schema. Pass json(schema)');
  if (typeof codec.encode === 'function' && typeof codec.decode === 'function') return codec;
  throw invalidArgument('codec', 'must have encode and decode');
}

/**
 * Decodes a value. Whatever the codec throws becomes a KvError that names `key`, which includes the
 * namespace prefix.
 */
export function decodeValue<V>(codec: Codec<V>, bytes: Uint8Array, key?: Uint8Array): V {
  try {
    return codec.decode(bytes);
  } catch (thrown) {
    const error = toCodecError(codec, 'decode', thrown);
    if (key === undefined) throw error;
    throw new KvError(error.code, `${error.message} (key ${formatKey(key)})`, {
      cause: error.cause ?? error,
      advice: 'Read the key with the codec that wrote it, or replace or delete its value.',
    });
  }
}

/** Formats a key for a message. */
export function formatKey(key: Uint8Array): string {
  const text = decodeText(key);
  return text === undefined ? `0x${toHex(key)}` : JSON.stringify(text);
}

/**
 * Deep-copies a value through JSON, for a call that writes it later, by which time the caller may
 * have changed the original.
 */
export function cloneJson<T>(value: T): T {
  return jsonCodec.decode(encodeJson(value)) as T;
}

/** Encodes an application value as JSON. Throws if JSON would lose part of it. */
export function encodeJson(value: unknown): Uint8Array {
  return encodeValue(jsonCodec, value);
}

/** Encodes a value. Whatever the codec throws becomes a KvError. */
export function encodeValue<V>(codec: Codec<V>, value: V): Uint8Array {
  // A codec may accept a promise, for example as `{}`, and that would overwrite the stored value.
  if (isThenable(value)) throw invalidArgument('value', 'is a promise: await it first');
  if (isDelete(value))
    throw invalidArgument('value', 'is DELETE, which cannot be stored. Call delete');
  let bytes: Uint8Array;
  try {
    bytes = codec.encode(value);
  } catch (cause) {
    throw toCodecError(codec, 'encode', cause);
  }
  if (isBytes(bytes)) return bytes;
  throw invalidArgument('value', `the ${codec.name} codec did not return a Uint8Array`);
}

function toCodecError(
  codec: { readonly name: string },
  action: 'encode' | 'decode',
  cause: unknown,
): KvError {
  if (cause instanceof KvError) return cause;
  const message = `value: the ${codec.name} codec cannot ${action} it: ${messageOf(cause)}`;
  return new KvError('INVALID_ARGUMENT', message, { cause });
}
