// Codecs convert between application values and the bytes that the cluster stores. This file has
// the public `Codec` interface, the built-in codecs, and the encoding helpers that the SDK shares.

import { Buffer, isUtf8 } from 'node:buffer';
import { asBuffer } from '../../../core/bytes.js';
import { invalidArgument, KvError } from '../../../core/errors.js';
import { isBytes } from '../../../core/realms.js';
import { checkLossless } from './lossy-json.js';

/**
 * Serializes and deserializes values. If either method throws a KvError, its code and message are
 * preserved. Any other error is wrapped in a KvError as its `cause`. The SDK adds the key to errors
 * from `decode`. `In` is a type that writes accept besides `V`, such as a schema's input.
 */
export interface Codec<V, In = never> {
  readonly name: string;
  /**
   * Serializes a value. The result may share memory with the value, because the SDK copies it
   * before the write call returns.
   */
  encode(value: V | In): Uint8Array;
  /**
   * Deserializes a value. `bytes` is valid only during this call, so copy any part that you keep.
   */
  decode(bytes: Uint8Array): V;
}

/** Stores byte arrays unchanged. */
export const bytesCodec: Codec<Uint8Array> = {
  name: 'bytes',
  encode(value) {
    if (!isBytes(value)) {
      throw invalidArgument('value', `must be a Uint8Array, got ${typeOf(value)}`);
    }
    return value;
  },
  decode: (bytes) => new Uint8Array(bytes),
};

/** Stores strings as UTF-8. This is the default codec. */
export const textCodec: Codec<string> = {
  name: 'text',
  encode(value) {
    if (typeof value === 'string') return encodeText('value', value);
    const problem = `must be a string, got ${typeOf(value)}`;
    throw invalidArgument('value', `${problem}; kv.withCodec(jsonCodec) takes other values`);
  },
  decode(bytes) {
    const text = decodeText(bytes);
    if (text !== undefined) return text;
    throw decodeError('The value is not UTF-8 text. Read it with bytesCodec.');
  },
};

/**
 * A codec for values of type `unknown`. It produces a {@link JsonKv}, which makes writing a promise
 * a compile-time error.
 */
export interface JsonCodec extends Codec<unknown> {
  readonly untyped: true;
}

/**
 * Stores JSON, and refuses a value that JSON cannot hold whole, such as a Set or NaN. Use
 * {@link json} for typed or schema-validated values.
 */
export const jsonCodec: JsonCodec = {
  name: 'json',
  untyped: true,
  encode(value) {
    const text: string | undefined = JSON.stringify(value);
    if (text === undefined) {
      throw invalidArgument('value', `cannot be written as JSON, got ${typeOf(value)}`);
    }
    // This comes second, because it would not end on a circular value.
    checkLossless(value);
    return Buffer.from(text, 'utf8');
  },
  decode(bytes) {
    const text = decodeText(bytes);
    try {
      if (text !== undefined) return JSON.parse(text) as unknown;
    } catch (cause) {
      throw decodeError('The value is not JSON. Read it with textCodec or bytesCodec.', cause);
    }
    throw decodeError('The value is neither JSON nor UTF-8 text. Read it with bytesCodec.');
  },
};

/**
 * A property on both functions of every JSON codec that holds its {@link JsonFormat}. The symbol is
 * global, so it works across copies of this package.
 */
const JSON_FORMAT = Symbol.for('quorate.jsonFormat');

/**
 * The schema of a JSON codec, or `true` if it has none. Codecs with the same format decode the same
 * bytes to the same value.
 */
export type JsonFormat = object | true;

/** Marks the functions of `codec` for {@link jsonFormatOf}, and returns `codec`. */
export function markAsJson<V>(codec: Codec<V>, format: JsonFormat): Codec<V> {
  Reflect.set(Reflect.get(codec, 'encode'), JSON_FORMAT, format);
  Reflect.set(Reflect.get(codec, 'decode'), JSON_FORMAT, format);
  return codec;
}

/** Returns undefined for any other codec, including a JSON codec with one function replaced. */
export function jsonFormatOf<V>(codec: Codec<V>): JsonFormat | undefined {
  const { encode, decode } = codec as Record<'encode' | 'decode', object> as MarkedCodec;
  return encode[JSON_FORMAT] && decode[JSON_FORMAT];
}

type MarkedCodec = Record<'encode' | 'decode', { readonly [JSON_FORMAT]?: JsonFormat }>;

markAsJson(jsonCodec, true);

/**
 * Parses a JSON object without validating its fields. Returns no fields if the bytes are missing or
 * hold anything else.
 */
export function parseJsonFields<T>(bytes: Uint8Array | undefined): Partial<T> {
  try {
    return Object(bytes && jsonCodec.decode(bytes)) as Partial<T>;
  } catch {
    return {};
  }
}

/**
 * Encodes text as UTF-8. Rejects unpaired surrogates, because UTF-8 would replace them all with the
 * same character and different keys would collide. `field` names the argument in errors.
 */
export function encodeText(field: string, text: unknown): Uint8Array {
  if (typeof text !== 'string') {
    throw invalidArgument(field, `must be a string, got ${typeOf(text)}`);
  }
  const bytes = Buffer.from(text, 'utf8');
  if (bytes.length !== text.length && /\p{Surrogate}/u.test(text)) {
    throw invalidArgument(field, 'contains an unpaired surrogate, which UTF-8 cannot represent');
  }
  return bytes;
}

/** Decodes UTF-8 text. Returns undefined if the bytes are not valid UTF-8. */
export function decodeText(bytes: Uint8Array): string | undefined {
  const text = asBuffer(bytes).toString();
  // Invalid bytes decode to U+FFFD, so text without that character needs no validation.
  return text.includes('\uFFFD') && !isUtf8(bytes) ? undefined : text;
}

/** Whether `value` is a promise, or another object that `await` treats as one. */
export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return (
    typeof value === 'object' &&
    value !== null &&
    typeof (value as Partial<PromiseLike<unknown>>).then === 'function'
  );
}

/** Returns the class or type name of a value, for error messages. */
export function typeOf(value: unknown): string {
  if (value === null) return 'null';
  return typeof value === 'object' ? (value.constructor?.name ?? 'object') : typeof value;
}

function decodeError(message: string, cause?: unknown): KvError {
  return new KvError('INVALID_ARGUMENT', message, { cause });
}

/**
 * Returns the result of an application's `update` callback, or throws if it is a promise. The
 * promise gets a handler, so that an unhandled rejection cannot crash the process.
 */
export function checkSynchronous<T>(result: T): T {
  if (!isThenable(result)) return result;
  result.then(undefined, () => undefined);
  throw invalidArgument('update', 'must return the value itself, not a promise of it');
}

/** Returns undefined if `work` throws. */
export function tryOrUndefined<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}
