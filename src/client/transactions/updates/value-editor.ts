// Decodes and encodes the values of every read-modify-write, so that what a callback leaves
// unchanged keeps its stored form. Usually decoding loses nothing, and the result is simply
// encoded. Otherwise the result is merged with the stored text. The section "Updates" of
// ../../README.md lists the files that take part.
//
// A JSON value's `format` is its codec's schema, or true if there is none. A `PartMapping` pairs
// each part of a written value with the part that the callback read and made it from.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { checkValue } from '../../../core/limits.js';
import type { ValueWithExpiry } from '../../../core/transactions/transaction.js';
import { isObject } from '../../api/checks.js';
import {
  decodeText,
  isThenable,
  jsonFormatOf,
  type Codec,
  type JsonFormat,
} from '../../api/codecs/codec.js';
import { findLoss } from '../../api/codecs/lossy-json.js';
import { encodeValue } from '../../api/entry.js';
import type { Connection } from '../../connection/connection.js';
import {
  decodeCopy,
  encodesPlainJson,
  encodeWithCustomCodec,
  isJsonContainer,
} from './custom-codec.js';
import { checkPut } from './hidden-fields.js';
import { checkItemOrder } from './item-order.js';
import { JsonMerge } from './json-merge.js';
import { describeValue, isSameJson, minify, tryOrUndefined, type JsonNode } from './json-tree.js';
import { PartMapping, type NewValue } from './part-mapping.js';
import { ReadObjects, type JsonRead } from './read-objects.js';
import { SchemaMerge } from './schema-merge.js';

export type EditorSettings = Pick<Connection, 'limits'>;

export interface Encoded {
  readonly bytes: Uint8Array;
  /** Set if the callback has changed nothing. A generated default may still change the bytes. */
  readonly isUntouched?: boolean;
}

/** A key's current value, and the codec with which a callback uses it. */
export interface StoredValue<V = unknown> {
  readonly codec: Codec<V>;
  readonly key: Uint8Array;
  readonly stored: ValueWithExpiry | undefined;
}

export interface OriginalValue<V = unknown> extends StoredValue<V> {
  /** The decoded value, which the callback may modify in place. */
  readonly value: V | undefined;
  /** Set if the value is JSON that can be merged. */
  readonly jsonRead?: JsonRead | undefined;
}

interface Put extends NewValue {
  readonly format: JsonFormat;
  /** The mapping from which its bytes were last computed. */
  mapping: PartMapping;
}

interface KeyState {
  /** The values that were read since the callback last deleted the key. */
  readonly jsonReads: JsonRead[];
  /** The values that were read before that delete. */
  readonly deleted: JsonRead[];
  /**
   * Earlier puts that the callback has read back and updated again. Their bytes can no longer
   * change.
   */
  readonly finalPuts: Put[];
  put?: Put | undefined;
}

/** The reads and writes of one run of a callback. It builds no trees while decoding is exact. */
export class ValueEditor {
  /** By the keys' bytes as Latin-1 strings. Undefined until a JSON value is read. */
  #keys: Map<string, KeyState> | undefined;
  /** Undefined until decoding a value has lost something. */
  #readObjects: ReadObjects | undefined;
  /** The values that were read before `#readObjects` was created. They are added to it then. */
  readonly #exactReads: [unknown, JsonRead][] = [];
  /** Caches the result of `#mapAllPuts` until the next write. */
  #mapping: PartMapping | undefined;

  constructor(private readonly connection: EditorSettings) {}

  /** `isDeleted` is set if the callback has deleted the key while it was being read. */
  read<V>({ codec, key, stored }: StoredValue<V>, isDeleted = false): OriginalValue<V> {
    if (stored === undefined) return { codec, key, stored, value: undefined };
    let value = decodeCopy(codec, stored.value, key);
    if (isThenable(value))
      throw invalidArgument('codec', 'must return the value itself, not a promise of it');
    const format =
      jsonFormatOf(codec) ??
      (isObject(value) && isJsonContainer(stored.value) && encodesPlainJson(codec, value) && codec);
    if (!format) return { codec, key, stored, value };
    const text = decodeText(stored.value) as string;
    const encoded = tryOrUndefined(() => JSON.stringify(value));
    // A schema may have turned `{}` into an empty Map, whose JSON would not show later additions.
    const isExact =
      (encoded === text || encoded === minify(text)) &&
      (format === true || findLoss(value) === undefined);
    const { jsonReads, deleted, put } = this.#stateOf(key);
    const reads = isDeleted ? deleted : jsonReads;
    const last = reads.findLast((one) => one.format === format);
    const jsonRead = last?.text === text ? last : { text, encoded, codec, format };
    if (jsonRead !== last) reads.push(jsonRead);
    if (isDeleted) this.#mapping = undefined;
    if (isExact && !this.#readObjects) {
      this.#exactReads.push([value, jsonRead]);
    } else {
      this.#readObjects ??= new ReadObjects();
      for (const earlier of this.#exactReads.splice(0))
        this.#readObjects.add(...earlier, /* isExact */ true);
      value = this.#readObjects.add(value, jsonRead, isExact);
      if (jsonRead !== last && put?.format === format)
        put.mapping.link(jsonRead.rootPart, put.next);
    }
    return { codec, key, stored, value, jsonRead };
  }

  /**
   * Captures `next` as the update of `original`, and returns a function that encodes it. Until the
   * callback ends, a write of another key can still change the bytes.
   */
  put<V>(original: OriginalValue<V>, next: V): () => Encoded {
    const { codec, key, stored, jsonRead } = original;
    // A put that updates no value replaces whatever other codecs have read from the key.
    if (!stored) this.delete(key);
    // An unchanged primitive keeps its stored bytes.
    let bytes = !isObject(next) && Object.is(next, original.value) ? stored?.value : undefined;
    const isJson = !bytes && (stored ? jsonRead : this.#readObjects) && !isThenable(next);
    const format = isJson && (jsonFormatOf(codec) ?? (this.#isPlainJson(original, next) && codec));
    // A value without a tree, such as a circular one, is left to the codec, which reports the
    // error.
    const tree = format && this.#readObjects && tryOrUndefined(() => describeValue(next));
    if (tree) return this.#putMerged(original, tree, format);
    bytes ??=
      stored && !format && isObject(next)
        ? encodeWithCustomCodec(original, stored.value, next)
        : Buffer.from(encodeValue(codec, next));
    if (stored && format && decodeText(bytes) === jsonRead?.encoded) bytes = stored.value;
    const encoded = { bytes: this.#checkSize(bytes) };
    if (this.#readObjects) this.#replacePut(key, undefined);
    return () => encoded;
  }

  delete(key: Uint8Array): void {
    if (!this.#keys) return;
    const state = this.#stateOf(key);
    state.deleted.push(...state.jsonReads.splice(0));
    state.finalPuts.length = 0;
    state.put = this.#mapping = undefined;
  }

  /** Call this after the last write. Throws if hidden fields would be lost. */
  checkHiddenFields(): void {
    if (!this.#readObjects || ![...this.#readObjects.jsonReads.keys()].some((one) => one.hidesData))
      return;
    const mapping = this.#mapAllPuts();
    for (const { put, finalPuts } of this.#keys?.values() ?? []) {
      for (const one of finalPuts) checkPut(one, one.mapping, mapping);
      if (put) checkPut(put, mapping, mapping);
    }
  }

  /** Call this with what the callback returned or threw, and pass the result to the application. */
  removeTrackers<T>(result: T): T {
    return this.#readObjects ? this.#readObjects.removeTrackers(result) : result;
  }

  /** Whether a custom codec has read plain JSON, and also encodes `next` as plain JSON. */
  #isPlainJson<V>({ codec, jsonRead }: OriginalValue<V>, next: V): boolean {
    const read = jsonRead ? [jsonRead] : [...(this.#readObjects?.jsonReads.values() ?? [])];
    return read.some(({ format }) => format === codec) && encodesPlainJson(codec, next);
  }

  #putMerged(
    { codec, key, jsonRead }: OriginalValue,
    next: JsonNode,
    format: JsonFormat,
  ): () => Encoded {
    const values = this.#readObjects as ReadObjects;
    const base = jsonRead?.rootPart;
    const deleted = new Set(this.#stateOf(key).deleted.flatMap(({ rootPart }) => rootPart ?? []));
    const all = base?.hidesData ? [...values.jsonReads] : [];
    const otherValues = all.flatMap(([root, one]) =>
      one.format === format && root !== base ? root : [],
    );
    const value = { next, base, deleted, otherValues, identities: values.identify(next, format) };
    const put = {
      ...value,
      format,
      mapping: new PartMapping([value], /* staysElsewhere */ ({ root }) => root !== base),
    };
    const encode = (mapping: PartMapping): Encoded => {
      put.mapping = mapping;
      const sources = Array.from(mapping.relocated, (node) => mapping.inheritsFrom.get(node)?.root);
      for (const root of new Set([base, ...sources])) {
        const source = root?.hidesData && values.jsonReads.get(root);
        if (source) checkItemOrder(root, mapping, source.codec);
      }
      const first = new JsonMerge(next, mapping, values.storedTexts);
      const isUntouched = first.text === base?.stored?.text && isSameJson(next, base.read);
      const verify = () => (format === true ? first : new SchemaMerge(first, codec).run());
      // An update that changes nothing does not fail, whatever the schema does.
      const merge = isUntouched ? (tryOrUndefined(verify) ?? first) : verify();
      merge.checkLosses();
      const text = jsonRead && merge.text === base?.stored?.text ? jsonRead.text : merge.text;
      return { bytes: this.#checkSize(Buffer.from(text)), isUntouched };
    };
    // Whether an object from another place is a move or a copy depends on later writes. A value
    // with such an object is encoded when its bytes are needed, and any other value now.
    const early = put.mapping.relocated.size > 0 ? undefined : encode(put.mapping);
    this.#replacePut(key, put);
    // If only one value is involved, its mapping is that of the whole update.
    if (base && this.#keys?.size === 1 && values.jsonReads.size === 1) this.#mapping = put.mapping;
    return () => early ?? encode(this.#mapAllPuts());
  }

  #stateOf(key: Uint8Array): KeyState {
    const name = toLatin1(key);
    const state = this.#keys?.get(name) ?? { jsonReads: [], deleted: [], finalPuts: [] };
    (this.#keys ??= new Map()).set(name, state);
    return state;
  }

  #replacePut(key: Uint8Array, put: Put | undefined): void {
    const state = this.#stateOf(key);
    if (state.put && put?.base && put.base !== state.put.base) state.finalPuts.push(state.put);
    state.put = put;
    this.#mapping = undefined;
  }

  /** Maps the latest puts of all keys together, which recognizes moves between keys. */
  #mapAllPuts(): PartMapping {
    if (this.#mapping) return this.#mapping;
    const states = [...(this.#keys?.values() ?? [])];
    const overwritten = states.flatMap(({ deleted, jsonReads, put }) =>
      deleted.concat(jsonReads.filter(({ format }) => format === put?.format)),
    );
    const roots = new Set(overwritten.map(({ rootPart }) => rootPart));
    const puts = states.flatMap(({ put }) => put ?? []);
    return (this.#mapping = new PartMapping(puts, ({ earliest }) => !roots.has(earliest.root)));
  }

  #checkSize(bytes: Uint8Array): Uint8Array {
    const problem = checkValue(bytes.length, this.connection.limits);
    if (problem !== undefined) throw problem;
    return bytes;
  }
}
