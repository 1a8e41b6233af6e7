// Keeps a read-modify-write of JSON from changing data that its callback did not touch. Decoding
// can lose information: a schema may hide (drop) or convert fields, and `JSON.parse` rounds large
// integers. For each run of a callback, the SDK does this:
//
// 1. `JsonEditor.add` remembers each value that is read, both as `stored` and as `read` (decoded).
// 2. The callback returns a new value, called `next`.
// 3. If decoding lost anything, `JsonEditor.encode` applies only the difference between `read` and
//    `next` to `stored`. This is a three-way merge.
//
// For example, {"n":1,"vip":true} is read as {"n":1}. The callback returns {"n":2}, and
// {"n":2,"vip":true} is stored.
//
// Values are compared as trees of `JsonNode`s, in which each node has its JSON `text`.
// `describeValue` builds the tree of a JavaScript value, and keeps a reference to it in `value`. A
// codec's *format* is its schema, or `true` if it has none.

import { decodeText, isThenable, type Codec, type JsonFormat } from '../codec.js';
import { findLoss, reportDroppedField, reportLoss } from '../lossy-json.js';
import { decodeValue } from '../requests/entry.js';
import { JsonMerge } from './json-merge.js';
import {
  collectExactDigits,
  OriginIndex,
  type ExactDigits,
  type JsonOrigin,
} from './json-origins.js';
import { describeValue, isSameJson, parseJsonTree, type JsonNode } from './json-tree.js';
import { tryOrUndefined, mergeForSchema, type MergeContext } from './schema-merge.js';

/**
 * A value's stored text, and a copy of the decoded value from before the callback could modify it.
 */
export class JsonSnapshot implements JsonOrigin {
  /**
   * The decoded value. Undefined if encoding it gives exactly the stored text, as it usually does.
   */
  readonly #lossyRead: JsonNode | undefined;
  #stored: JsonNode | undefined;

  constructor(
    value: unknown,
    readonly storedText: string,
    readonly format: JsonFormat,
  ) {
    const isSameText = tryOrUndefined(() => JSON.stringify(value)) === storedText;
    const hasNoSchema = format === true;
    // Equal text is not enough if there is a schema. It may have turned `{}` into an empty Map,
    // whose JSON would not show later additions. `findLoss` finds such values.
    const isLossless = isSameText && (hasNoSchema || findLoss(value) === undefined);
    this.#lossyRead = isLossless ? undefined : tryOrUndefined(() => describeValue(value));
  }

  get isLossless(): boolean {
    return this.#lossyRead === undefined;
  }

  /** The value as the callback received it. */
  get read(): JsonNode {
    return this.#lossyRead ?? this.stored;
  }

  /** The stored text as a tree. It is parsed on first use, because most updates do not need it. */
  get stored(): JsonNode {
    return (this.#stored ??= parseJsonTree(this.storedText));
  }
}

/**
 * Tracks the JSON values that one run of a callback reads, and encodes the values that it writes.
 */
export class JsonEditor {
  readonly #snapshots: JsonSnapshot[] = [];
  /** Caches the lookup tables for merging, per format. A new snapshot invalidates them. */
  readonly #contexts = new Map<JsonFormat, Omit<MergeContext, 'decode'>>();

  constructor(private readonly strict: boolean) {}

  /** Records a decoded value. Call this before the callback receives it. */
  add(value: unknown, storedText: string, format: JsonFormat): JsonSnapshot {
    const snapshot = new JsonSnapshot(value, storedText, format);
    this.#snapshots.push(snapshot);
    this.#contexts.clear();
    return snapshot;
  }

  /**
   * Returns the text to store for `value`. `oldSnapshot` is the value that it replaces, if any.
   *
   * Returns undefined if the codec should encode the value as usual. That is so if no read has lost
   * anything. It is also so for a promise or a circular value, which the codec will reject.
   */
  encode<V>(
    codec: Codec<V>,
    format: JsonFormat,
    oldSnapshot: JsonSnapshot | undefined,
    value: V,
  ): string | undefined {
    if (this.#snapshots.every(({ isLossless }) => isLossless) || isThenable(value))
      return undefined;
    const next = tryOrUndefined(() => describeValue(value));
    if (next === undefined) return undefined;
    const isEqual = oldSnapshot?.read.text === next.text;
    // The callback returned the value that it received, unchanged.
    if (isEqual && oldSnapshot.read.value === value) return oldSnapshot.storedText;
    const context = this.#buildContext(format);
    // The callback returned an equal object. If it built that object itself, the stored text stays.
    // If it read the object elsewhere, the object brings its own hidden fields, and must be merged.
    if (isEqual && !context.index.findByObjectIdentity(next)) return oldSnapshot.storedText;
    const decode = (text: string) => describeValue(decodeValue(codec, Buffer.from(text)));
    const { text, dropped, specialLeaves } = mergeForSchema(next, oldSnapshot, {
      ...context,
      decode,
    });
    // Warn, or throw if `strict`. `dropped` is a hidden field that the merge could not keep, and
    // `specialLeaves` are values that JSON may not represent, such as a Set.
    if (dropped) reportDroppedField(dropped, this.strict);
    for (const { path, node } of specialLeaves) reportLoss(node?.value, path, this.strict);
    return text;
  }

  /**
   * Builds the lookup tables for a merge. `index` finds the stored form of an object that the
   * callback has moved or copied. `digits` maps each rounded integer to its stored digits.
   *
   * `index` covers only the values that were read with `format`, so that the hidden fields of
   * another schema cannot leak into this record.
   */
  #buildContext(format: JsonFormat): Omit<MergeContext, 'decode'> {
    let context = this.#contexts.get(format);
    if (context !== undefined) return context;
    const origins = this.#snapshots.filter((snapshot) => snapshot.format === format);
    context = { origins, index: new OriginIndex(), digits: new Map() };
    for (const origin of origins) context.index.add(origin);
    for (const { stored } of this.#snapshots) collectExactDigits(stored, context.digits);
    this.#contexts.set(format, context);
    return context;
  }
}

/**
 * The three-way merge for a custom codec. `encodings` has the `stored` bytes, and the codec's
 * encodings of the value that the callback `read` and of its result, `next`. `reencode` decodes
 * bytes with the codec and encodes them again.
 *
 * Returns undefined if the bytes are not JSON, or if the merged bytes do not decode to `next`, for
 * example because they contain a checksum.
 */
export function mergeEncoded(
  encodings: Readonly<Record<'stored' | 'read' | 'next', Uint8Array>>,
  reencode: (bytes: Uint8Array) => Buffer,
  strict: boolean,
): Uint8Array | undefined {
  const [stored, read, next] = [encodings.stored, encodings.read, encodings.next].map(parseIfJson);
  if (!stored || !read || !next) return undefined;
  const digits: ExactDigits = new Map();
  collectExactDigits(stored, digits);
  const merge = new JsonMerge(next, { read, stored }, digits);
  const bytes = Buffer.from(merge.text);
  const result = tryOrUndefined(() => parseIfJson(reencode(bytes)));
  if (!isSameJson(result, next)) return undefined;
  if (merge.dropped) reportDroppedField(merge.dropped, strict);
  return bytes;
}

function parseIfJson(bytes: Uint8Array): JsonNode | undefined {
  const text = decodeText(bytes) ?? '';
  return tryOrUndefined((): unknown => JSON.parse(text)) === undefined
    ? undefined
    : parseJsonTree(text);
}
