// Decodes and encodes the values of every read-modify-write, by the rules in
// ../../docs/updates.md. Usually a read is exact, and the result is simply encoded.

import { isDeepStrictEqual } from 'node:util';
import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { checkValue } from '../../../core/limits.js';
import type { ValueWithExpiry } from '../../../core/transactions/transaction.js';
import { isObject } from '../../api/checks.js';
import { isThenable, jsonFormatOf, tryOrUndefined, type Codec } from '../../api/codecs/codec.js';
import { decodeValue, encodeValue, formatKey } from '../../api/entry.js';
import type { Connection } from '../../connection/connection.js';
import { encodeResult } from './encode-result.js';
import { JsonRead, partsOf } from './json-read.js';
import { refuseLoss } from './refusals.js';

export type EditorSettings = Pick<Connection, 'limits'>;

/** A key's current value, and the codec with which a callback uses it. */
export interface StoredValue<V = unknown> {
  readonly codec: Codec<V>;
  readonly key: Uint8Array;
  readonly stored: ValueWithExpiry | undefined;
}

export interface OriginalValue<V = unknown> extends StoredValue<V> {
  /** The decoded value, which the callback may modify in place. */
  readonly value: V | undefined;
  readonly json?: JsonRead | undefined;
  /** The value of the `TRACKER` property, if the read was not exact. */
  readonly token?: symbol;
}

export interface Encoded {
  readonly bytes: Uint8Array;
  /** Set if the callback has changed nothing. A generated default may still change the bytes. */
  readonly isUntouched?: boolean;
}

interface InexactValue extends OriginalValue {
  readonly json: JsonRead;
}

/** Marks a top-level object that was not read exactly. Spreading copies it, and cloning does not. */
const TRACKER = Symbol('quorate.tracker');

/** The reads and writes of one run of a callback. */
export class ValueEditor {
  readonly #inexact: InexactValue[] = [];
  readonly #writes: { key: Uint8Array; kind: 'delete' | 'object' | 'other' }[] = [];

  constructor(private readonly connection: EditorSettings) {}

  read<V>({ codec, key, stored }: StoredValue<V>): OriginalValue<V> {
    if (stored === undefined) return { codec, key, stored, value: undefined };
    let value = decodeCopy(codec, stored.value, key);
    if (isThenable(value))
      throw invalidArgument('codec', 'must return the value itself, not a promise of it');
    const json = JsonRead.of(codec, stored.value, value);
    if (!json || json.isExact) return { codec, key, stored, value, json };
    const token = Symbol(formatKey(key));
    if (isObject(value) && !Array.isArray(value)) {
      // A schema may freeze its output.
      if (!Object.isExtensible(value) && value.constructor === Object) value = { ...value };
      Reflect.set(value as object, TRACKER, token);
    }
    const original = { codec, key, stored, value, json, token };
    this.#inexact.push(original);
    return original;
  }

  /** Encodes `next`. `reads` are the callback's reads of the key since it last deleted it. */
  put<V>(codec: Codec<V>, key: Uint8Array, next: V, reads: readonly OriginalValue[]): Encoded {
    const comparable = reads.filter((read) => isSameFormat(read.codec, codec));
    const original = comparable.findLast((read) => isOriginal(read, next)) ?? comparable.at(-1);
    const loss = original ? undefined : reads.at(-1)?.json?.lost[0];
    if (loss) throw refuseLoss(key, loss, 'writes the key with another codec');
    const encoded = original?.stored
      ? this.#update(original, original.stored.value, next)
      : { bytes: this.#encode(codec, key, next) };
    const problem = checkValue(encoded.bytes.length, this.connection.limits);
    if (problem !== undefined) throw problem;
    const isLeftAlone = encoded.isUntouched && original && isOriginal(original, next);
    const isNewObject = isObject(next) && !ArrayBuffer.isView(next) && !isLeftAlone;
    this.#writes.push({ key, kind: isNewObject ? 'object' : 'other' });
    return encoded;
  }

  delete(key: Uint8Array): void {
    this.#writes.push({ key, kind: 'delete' });
  }

  /** Call this after the last write. Throws if a record may have moved without a part of it. */
  checkMoves(): void {
    if (this.#inexact.length === 0) return;
    const lastWrites = new Map(this.#writes.map((write) => [toLatin1(write.key), write]));
    const target = [...lastWrites.values()].find(({ kind }) => kind === 'object');
    if (target === undefined) return;
    const action = `deletes the key, which may be a move to ${formatKey(target.key)}`;
    for (const { key, json } of this.#inexact)
      if (json.lost[0] && lastWrites.get(toLatin1(key))?.kind === 'delete')
        throw refuseLoss(key, json.lost[0], action, /* canDiscard */ false);
  }

  /** Call this with what the callback returned or threw, and pass the result to the application. */
  removeTrackers<T>(result: T): T {
    if (this.#inexact.length === 0) return result;
    const objects = new Set([result, ...this.#inexact.map(({ value }) => value)].filter(isObject));
    for (const object of objects) {
      Reflect.deleteProperty(object, TRACKER);
      for (const part of partsOf(object)) if (isObject(part)) objects.add(part);
    }
    return result;
  }

  #encode(
    codec: Codec<unknown>,
    key: Uint8Array,
    result: unknown,
    original?: OriginalValue,
  ): Uint8Array {
    const { json, stored } = original ?? {};
    if (!json && this.#inexact.length === 0) return Buffer.from(encodeValue(codec, result));
    const isOwn = !!original && isOriginal(original, result);
    return encodeResult({
      codec,
      key,
      result,
      read: json ?? (stored && jsonFormatOf(codec) && JsonRead.ofPlain(codec, stored.value)),
      isOriginal: isOwn,
      isForeign: !isOwn && isObject(result) && TRACKER in result,
      isOneWay: this.#inexact.some((one) => isSameFormat(one.codec, codec) && one.json.isOneWay),
      rounded: new Set(this.#inexact.flatMap((one) => one.json.rounded)),
    });
  }

  #update(original: OriginalValue, stored: Uint8Array, next: unknown): Encoded {
    const { codec, key, json } = original;
    const untouched = { bytes: stored, isUntouched: true };
    if (isPlainlyUntouched(original, stored, next)) return untouched;
    const encode = (): Uint8Array => this.#encode(codec, key, next, original);
    if (!json?.isUnchanged(next, isOriginal(original, next))) {
      const bytes = encode();
      return { bytes, isUntouched: Buffer.compare(bytes, stored) === 0 };
    }
    if (json.readsAsSeen(json.stored.text)) return untouched;
    // A default that differs on every read is stored, because the callback may have used it.
    return { ...untouched, bytes: encode() };
  }
}

/**
 * Decodes a copy, because a codec may return the bytes themselves, which the callback may modify.
 */
export function decodeCopy<V>(codec: Codec<V>, bytes: Uint8Array, key: Uint8Array): V {
  return decodeValue(codec, Buffer.from(bytes), key);
}

/** JSON codecs with the same schema are interchangeable. Any other codec matches only itself. */
function isSameFormat(a: Codec<unknown>, b: Codec<unknown>): boolean {
  return (jsonFormatOf(a) ?? a) === (jsonFormatOf(b) ?? b);
}

/** Whether `next` is the value that was read, or a spread copy of it. */
function isOriginal({ value, token }: OriginalValue, next: unknown): boolean {
  return next === value || (!!token && isObject(next) && Reflect.get(next, TRACKER) === token);
}

/** Whether `next` is the primitive that was read, or a custom codec's unmodified object. */
function isPlainlyUntouched(original: OriginalValue, stored: Uint8Array, next: unknown): boolean {
  const { codec, key, value, json } = original;
  if (!Object.is(next, value)) return false;
  if (!isObject(next)) return true;
  if (jsonFormatOf(codec) || json?.isExact === false) return false;
  const fresh = decodeCopy(codec, stored, key);
  // `structuredClone` drops the class of an instance, whose private state could hide a change.
  const isEqual = (): boolean =>
    isDeepStrictEqual(next, fresh) && isDeepStrictEqual(next, structuredClone(fresh));
  const encodesEqually = (): boolean =>
    Buffer.from(encodeValue(codec, next)).equals(encodeValue(codec, fresh));
  return !!(tryOrUndefined(isEqual) || tryOrUndefined(encodesEqually));
}
