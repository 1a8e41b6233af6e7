// Decodes and encodes the values of every read-modify-write, so that what a callback leaves
// unchanged keeps its stored form.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import type { ValueWithExpiry } from '../../../core/transactions/transaction.js';
import { isObject } from '../../api/checks.js';
import { decodeText, isThenable, type Codec } from '../../api/codecs/codec.js';
import { jsonFormatOf } from '../../api/codecs/lossy-json.js';
import { encodeValue } from '../../api/entry.js';
import {
  decodeCopy,
  encodesPlainJson,
  encodeWithCustomCodec,
  isJsonContainer,
} from './custom-codec.js';
import {
  checkSize,
  JsonEditor,
  type EditorSettings,
  type Encode,
  type JsonSnapshot,
} from './json-editor.js';

/** A key's current value, and the codec with which a callback uses it. */
export interface StoredValue<V = unknown> {
  readonly codec: Codec<V>;
  readonly key: Uint8Array;
  readonly stored: ValueWithExpiry | undefined;
}

export interface OriginalValue<V = unknown> extends StoredValue<V> {
  /** The decoded value, which the callback may modify in place. */
  readonly value: V | undefined;
  readonly snapshot?: JsonSnapshot | undefined;
}

/** Serves one run of a callback. */
export class ValueEditor {
  #json: JsonEditor | undefined;
  /** The custom codecs that have read a value as plain JSON. */
  #plainJsonCodecs: Set<object> | undefined;

  constructor(private readonly connection: EditorSettings) {}

  /** `isDeleted` is set if the callback has deleted the key while it was being read. */
  read<V>({ codec, key, stored }: StoredValue<V>, isDeleted = false): OriginalValue<V> {
    if (stored === undefined) return { codec, key, stored, value: undefined };
    const decoded = decodeCopy(codec, stored.value, key);
    if (isThenable(decoded))
      throw invalidArgument('codec', 'must return the value itself, not a promise of it');
    const format = jsonFormatOf(codec);
    const isJson =
      format ??
      (isObject(decoded) && isJsonContainer(stored.value) && encodesPlainJson(codec, decoded));
    if (!isJson) return { codec, key, stored, value: decoded };
    if (format === undefined) (this.#plainJsonCodecs ??= new Set()).add(codec);
    this.#json ??= new JsonEditor(this.connection);
    const text = decodeText(stored.value) as string;
    const [value, snapshot] = this.#json.read(toLatin1(key), decoded, text, codec, format ?? codec);
    if (isDeleted) this.#json.markDeleted(toLatin1(key), snapshot);
    return { codec, key, stored, value, snapshot };
  }

  /** Whether `value` is known to be the value of `original`, or a spread copy of it. */
  isFrom(value: unknown, original: OriginalValue): boolean {
    const { snapshot } = original;
    return value === original.value || (!!snapshot && !!this.#json?.isFrom(value, snapshot));
  }

  /** Captures `next` as the update of `original`. The caller may modify it afterwards. */
  put<V>(original: OriginalValue<V>, next: V): Encode {
    const { codec, key, stored, snapshot } = original;
    const json = this.#json;
    // A put that updates no value replaces whatever other codecs have read from the key.
    if (!stored) json?.delete(toLatin1(key));
    const isSamePrimitive = !isObject(next) && Object.is(next, original.value);
    if (json && !isSamePrimitive && !isThenable(next)) {
      const format =
        jsonFormatOf(codec) ??
        (this.#plainJsonCodecs?.has(codec) && encodesPlainJson(codec, next) && codec);
      if (format && (snapshot || !stored))
        return json.put(toLatin1(key), next, codec, format, snapshot);
    }
    let bytes: Uint8Array;
    if (stored && isSamePrimitive) bytes = stored.value;
    else if (stored && isObject(next))
      bytes = encodeWithCustomCodec(original, stored.value, next, this.connection.strict);
    else bytes = new Uint8Array(encodeValue(codec, next));
    if (json) return json.putBytes(toLatin1(key), bytes);
    checkSize(bytes, this.connection);
    return () => ({ bytes });
  }

  delete(key: Uint8Array): void {
    this.#json?.delete(toLatin1(key));
  }

  /** Call this after the last write. See {@link JsonEditor.checkHiddenFields}. */
  checkHiddenFields(): void {
    this.#json?.checkHiddenFields();
  }

  /** Call this with what the callback returned or threw, and pass the result to the application. */
  removeMarks<T>(result: T): T {
    return this.#json ? this.#json.removeMarks(result) : result;
  }
}
