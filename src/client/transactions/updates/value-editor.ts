// Decodes and encodes the values of every read-modify-write, so that what a callback leaves
// unchanged keeps its stored form.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { checkValue } from '../../../core/limits.js';
import type { ValueWithExpiry } from '../../../core/transactions/transaction.js';
import { isObject } from '../../api/checks.js';
import { decodeText, isThenable, type Codec, type JsonFormat } from '../../api/codecs/codec.js';
import { findLoss, jsonFormatOf } from '../../api/codecs/lossy-json.js';
import { encodeValue } from '../../api/entry.js';
import type { Connection } from '../../connection/connection.js';
import {
  decodeCopy,
  encodesPlainJson,
  encodeWithCustomCodec,
  isJsonContainer,
} from './custom-codec.js';
import { reportHiddenFields } from './hidden-fields.js';
import { checkItemOrder } from './item-order.js';
import { JsonMerge } from './json-merge.js';
import { describeValue, isSameJson, minify, tryOrUndefined, type JsonNode } from './json-tree.js';
import { Lineage, type NewValue } from './part-mapping.js';
import { ReadObjects, type JsonSnapshot } from './read-objects.js';
import { SchemaMerge } from './schema-merge.js';

export type EditorSettings = Pick<Connection, 'strict' | 'limits'>;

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
  readonly snapshot?: JsonSnapshot | undefined;
}

interface Put extends NewValue {
  readonly format: JsonFormat;
  /** The lineage from which its bytes were last computed. */
  lineage: Lineage;
}

interface KeyState {
  /** The values that were read since the key's last delete, and before it. */
  readonly snapshots: JsonSnapshot[];
  readonly deleted: JsonSnapshot[];
  /** The earlier puts on whose bytes later ones have built. */
  readonly finalPuts: Put[];
  put?: Put | undefined;
}

/** Serves one run of a callback. It builds no trees until decoding a value has lost something. */
export class ValueEditor {
  /** By the keys' bytes as Latin-1 strings. Undefined until a JSON value is read. */
  #keys: Map<string, KeyState> | undefined;
  #values: ReadObjects | undefined;
  /** The values that were read before `#values` was needed. */
  readonly #exact: [unknown, JsonSnapshot][] = [];
  /** The lineage of all keys' puts, until the next write. */
  #lineage: Lineage | undefined;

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
    const { snapshots, deleted, put } = this.#stateOf(key);
    const reads = isDeleted ? deleted : snapshots;
    const last = reads.findLast((one) => one.format === format);
    const snapshot = last?.text === text ? last : { text, encoded, codec, format };
    if (snapshot !== last) reads.push(snapshot);
    if (isDeleted) this.#lineage = undefined;
    if (isExact && !this.#values) {
      this.#exact.push([value, snapshot]);
    } else {
      this.#values ??= new ReadObjects();
      for (const earlier of this.#exact.splice(0)) this.#values.add(...earlier, true);
      value = this.#values.add(value, snapshot, isExact);
      if (snapshot !== last && put?.format === format) put.lineage.link(snapshot.origin, put.next);
    }
    return { codec, key, stored, value, snapshot };
  }

  /**
   * Captures `next` as the update of `original`, and returns a function that encodes it. Until the
   * callback ends, a write of another key can still change the bytes.
   */
  put<V>(original: OriginalValue<V>, next: V): () => Encoded {
    const { codec, key, stored, snapshot } = original;
    // A put that updates no value replaces whatever other codecs have read from the key.
    if (!stored) this.delete(key);
    let bytes = !isObject(next) && Object.is(next, original.value) ? stored?.value : undefined;
    const isJson = !bytes && (stored ? snapshot : this.#values) && !isThenable(next);
    const format = isJson && (jsonFormatOf(codec) ?? (this.#isPlainJson(original, next) && codec));
    // The codec reports a value that cannot be described, such as a circular one.
    const tree = format && this.#values && tryOrUndefined(() => describeValue(next));
    if (tree) return this.#putMerged(original, tree, format);
    bytes ??=
      stored && !format && isObject(next)
        ? encodeWithCustomCodec(original, stored.value, next, this.connection.strict)
        : Buffer.from(encodeValue(codec, next));
    if (stored && format && decodeText(bytes) === snapshot?.encoded) bytes = stored.value;
    const encoded = { bytes: this.#checkSize(bytes) };
    if (this.#values) this.#replacePut(key, undefined);
    return () => encoded;
  }

  delete(key: Uint8Array): void {
    if (!this.#keys) return;
    const state = this.#stateOf(key);
    state.deleted.push(...state.snapshots.splice(0));
    state.finalPuts.length = 0;
    state.put = this.#lineage = undefined;
  }

  /** Call this after the last write. Warns about lost hidden fields, or throws under `strict`. */
  checkHiddenFields(): void {
    if (!this.#values || ![...this.#values.snapshots.keys()].some((one) => one.hidesData)) return;
    const [lineage, { strict }] = [this.#traceAll(), this.connection];
    for (const { put, finalPuts } of this.#keys?.values() ?? []) {
      for (const one of finalPuts) reportHiddenFields(one, one.lineage, lineage, strict);
      if (put) reportHiddenFields(put, lineage, lineage, strict);
    }
  }

  /** Call this with what the callback returned or threw, and pass the result to the application. */
  removeMarks<T>(result: T): T {
    return this.#values ? this.#values.removeMarks(result) : result;
  }

  /** Whether a custom codec has read plain JSON, and also writes `next` as that. */
  #isPlainJson<V>({ codec, snapshot }: OriginalValue<V>, next: V): boolean {
    const read = snapshot ? [snapshot] : [...(this.#values?.snapshots.values() ?? [])];
    return read.some(({ format }) => format === codec) && encodesPlainJson(codec, next);
  }

  #putMerged(
    { codec, key, snapshot }: OriginalValue,
    next: JsonNode,
    format: JsonFormat,
  ): () => Encoded {
    const values = this.#values as ReadObjects;
    const base = snapshot?.origin;
    const deleted = new Set(this.#stateOf(key).deleted.flatMap(({ origin }) => origin ?? []));
    const all = base?.hidesData ? [...values.snapshots] : [];
    const peers = all.flatMap(([root, one]) =>
      one.format === format && root !== base ? root : [],
    );
    const value = { next, base, deleted, peers, identities: values.identify(next, format) };
    const put = { ...value, format, lineage: new Lineage([value], ({ root }) => root !== base) };
    const encode = (lineage: Lineage): Encoded => {
      put.lineage = lineage;
      const sources = Array.from(lineage.relocated, (node) => lineage.inherited.get(node)?.root);
      for (const root of new Set([base, ...sources])) {
        const source = root?.hidesData && values.snapshots.get(root);
        if (source) checkItemOrder(root, lineage, source.codec);
      }
      const first = new JsonMerge(next, lineage, values.spellings);
      const isUntouched = first.text === base?.stored?.text && isSameJson(next, base.read);
      const verify = () => (format === true ? first : new SchemaMerge(first, codec).run());
      // An update that changes nothing does not fail, whatever the schema does.
      const merge = isUntouched ? (tryOrUndefined(verify) ?? first) : verify();
      merge.reportLosses(this.connection.strict);
      const text = snapshot && merge.text === base?.stored?.text ? snapshot.text : merge.text;
      return { bytes: this.#checkSize(Buffer.from(text)), isUntouched };
    };
    // Whether an object from another place is a move or a copy depends on later writes.
    const early = put.lineage.relocated.size > 0 ? undefined : encode(put.lineage);
    this.#replacePut(key, put);
    // If only one value is involved, its lineage is that of the whole update.
    if (base && this.#keys?.size === 1 && values.snapshots.size === 1) this.#lineage = put.lineage;
    return () => early ?? encode(this.#traceAll());
  }

  #stateOf(key: Uint8Array): KeyState {
    const name = toLatin1(key);
    const state = this.#keys?.get(name) ?? { snapshots: [], deleted: [], finalPuts: [] };
    (this.#keys ??= new Map()).set(name, state);
    return state;
  }

  #replacePut(key: Uint8Array, put: Put | undefined): void {
    const state = this.#stateOf(key);
    if (state.put && put?.base && put.base !== state.put.base) state.finalPuts.push(state.put);
    state.put = put;
    this.#lineage = undefined;
  }

  #traceAll(): Lineage {
    if (this.#lineage) return this.#lineage;
    const states = [...(this.#keys?.values() ?? [])];
    const overwritten = states.flatMap(({ deleted, snapshots, put }) =>
      deleted.concat(snapshots.filter(({ format }) => format === put?.format)),
    );
    const roots = new Set(overwritten.map(({ origin }) => origin));
    const puts = states.flatMap(({ put }) => put ?? []);
    return (this.#lineage = new Lineage(puts, ({ first }) => !roots.has(first.root)));
  }

  #checkSize(bytes: Uint8Array): Uint8Array {
    const problem = checkValue(bytes.length, this.connection.limits);
    if (problem !== undefined) throw problem;
    return bytes;
  }
}
