import { isUtf8 } from 'node:buffer';
import { bufferOf } from '../core/bytes.js';
import { invalidArgument, KvError } from '../core/errors.js';
import { isBytes } from '../core/realms.js';

/**
 * Serializes and deserializes values. If either method throws a KvError, its code and message are
 * preserved. Any other error is wrapped in a KvError as its `cause`. The SDK adds the key to errors
 * from `decode`.
 */
export interface Codec<V> {
  readonly name: string;
  /**
   * Serializes a value. The result may share memory with the value, because the SDK copies it
   * before the write call returns.
   */
  encode(value: V): Uint8Array;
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
    throw unreadable('The value is not UTF-8 text. Read it with bytesCodec.');
  },
};

/**
 * A codec for values of type `unknown`. It produces a {@link JsonKv}, which makes writing a promise
 * a compile-time error.
 */
export interface JsonCodec extends Codec<unknown> {
  readonly untyped: true;
}

/** Stores any JSON-serializable value. Use {@link json} for typed or schema-validated values. */
export const jsonCodec: JsonCodec = {
  name: 'json',
  untyped: true,
  encode(value) {
    const text: string | undefined = JSON.stringify(value);
    if (text === undefined) {
      throw invalidArgument('value', `cannot be written as JSON, got ${typeOf(value)}`);
    }
    // The JSON of a promise is `{}`.
    if (text.includes('{}')) JSON.stringify(value, refusePromise);
    return Buffer.from(text, 'utf8');
  },
  decode(bytes) {
    const text = decodeText(bytes);
    try {
      if (text !== undefined) return JSON.parse(text) as unknown;
    } catch (cause) {
      throw unreadable('The value is not JSON. Read it with textCodec or bytesCodec.', cause);
    }
    throw unreadable('The value is not JSON, nor UTF-8 text. Read it with bytesCodec.');
  },
};

/** Marks the `encode` of the JSON codecs of all copies of this package (lossy-json.ts). */
export const WRITES_JSON = Symbol.for('quorate.writesJson');

/** Holds, on the `decode` of a JSON codec, its {@link JsonFormat}. */
export const READS_JSON = Symbol.for('quorate.readsJson');

/** The schema of a JSON codec, or `true` if it has none. Codecs of one format decode alike. */
export type JsonFormat = object | true;

export function markedAsJson<V>(codec: Codec<V>, format: JsonFormat): Codec<V> {
  Reflect.set(Reflect.get(codec, 'encode'), WRITES_JSON, true);
  Reflect.set(Reflect.get(codec, 'decode'), READS_JSON, format);
  return codec;
}

markedAsJson(jsonCodec, true);

/** The fields of a JSON object, unchecked. None if the bytes are anything else. */
export function objectIn<T>(bytes: Uint8Array | undefined): Partial<T> {
  try {
    return Object(bytes && jsonCodec.decode(bytes)) as Partial<T>;
  } catch {
    return {};
  }
}

/**
 * UTF-8 bytes. Refuses half a surrogate pair: UTF-8 would replace each of them by the same
 * character, so different keys would become one.
 */
export function encodeText(field: string, text: unknown): Uint8Array {
  if (typeof text !== 'string') {
    throw invalidArgument(field, `must be a string, got ${typeOf(text)}`);
  }
  const bytes = Buffer.from(text, 'utf8');
  if (bytes.length !== text.length && /\p{Surrogate}/u.test(text)) {
    throw invalidArgument(field, 'holds half a surrogate pair, which UTF-8 cannot represent');
  }
  return bytes;
}

/** Undefined when the bytes are not UTF-8. */
export function decodeText(bytes: Uint8Array): string | undefined {
  const text = bufferOf(bytes).toString();
  // Bad bytes become this character, so text without it needs no check.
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

function refusePromise(key: string, value: unknown): unknown {
  if (!isThenable(value)) return value;
  const place = key === '' ? 'is a promise' : `holds a promise as ${JSON.stringify(key)}`;
  throw invalidArgument('value', `${place}: await it first`);
}

export function typeOf(value: unknown): string {
  if (value === null) return 'null';
  return typeof value === 'object' ? (value.constructor?.name ?? 'object') : typeof value;
}

function unreadable(message: string, cause?: unknown): KvError {
  return new KvError('INVALID_ARGUMENT', message, { cause });
}

/** Throws if an `update` has returned a promise, whose rejection must then not end the process. */
export function checkSynchronous<T>(result: T): T {
  if (!isThenable(result)) return result;
  result.then(undefined, () => undefined);
  throw invalidArgument('update', 'must return the value itself, not a promise of it');
}
