import { decodeText, isThenable, type Codec, type JsonFormat } from '../codec.js';
import { findLoss, reportDroppedField, reportLoss } from '../lossy-json.js';
import { decodeValue } from '../requests/entry.js';
import { JsonMerge } from './json-merge.js';
import { collectDigits, OriginIndex, type Digits, type JsonOrigin } from './json-origins.js';
import { describeValue, isSameJson, parseJsonTree, type JsonNode } from './json-tree.js';
import { attempt, mergeForSchema, type MergeContext } from './schema-merge.js';

/** A decoded value as it was before the callback could change it, with its stored text. */
export class JsonSnapshot implements JsonOrigin {
  /** Undefined if encoding the value gives exactly the stored text, as it usually does. */
  readonly #read: JsonNode | undefined;
  #stored: JsonNode | undefined;

  constructor(
    value: unknown,
    readonly storedText: string,
    readonly format: JsonFormat,
  ) {
    const isSameText = attempt(() => JSON.stringify(value)) === storedText;
    // A schema may have made an empty Map of `{}`, and JSON would not show what is added to it.
    const isLossless = isSameText && (format === true || findLoss(value) === undefined);
    this.#read = isLossless ? undefined : attempt(() => describeValue(value));
  }

  get isLossless(): boolean {
    return this.#read === undefined;
  }

  get read(): JsonNode {
    return this.#read ?? this.stored;
  }

  /** Parsed at first use, because most updates do not need it. */
  get stored(): JsonNode {
    return (this.#stored ??= parseJsonTree(this.storedText));
  }
}

/** Encodes the JSON results of one run of a callback, without the losses of its reads. */
export class JsonEditor {
  readonly #snapshots: JsonSnapshot[] = [];
  readonly #indexes = new Map<JsonFormat, Omit<MergeContext, 'decode'>>();

  constructor(private readonly strict: boolean) {}

  /** Call this before the callback receives `value`. */
  add(value: unknown, storedText: string, format: JsonFormat): JsonSnapshot {
    const snapshot = new JsonSnapshot(value, storedText, format);
    this.#snapshots.push(snapshot);
    this.#indexes.clear();
    return snapshot;
  }

  /**
   * Returns the text to store for `value`, which takes the place of `replaced`. Returns undefined if
   * the codec should encode it: if no read has lost anything, or to reject a promise or a cycle.
   */
  encode<V>(
    codec: Codec<V>,
    format: JsonFormat,
    replaced: JsonSnapshot | undefined,
    value: V,
  ): string | undefined {
    if (this.#snapshots.every(({ isLossless }) => isLossless) || isThenable(value))
      return undefined;
    const next = attempt(() => describeValue(value));
    if (next === undefined) return undefined;
    const isEqual = replaced?.read.text === next.text;
    if (isEqual && replaced.read.value === value) return replaced.storedText;
    const known = this.#indexFor(format);
    // An equal object from another key may differ in what the schema hides.
    if (isEqual && !known.index.findSame(next)) return replaced.storedText;
    const decode = (text: string) => describeValue(decodeValue(codec, Buffer.from(text)));
    const { text, dropped, specialLeaves } = mergeForSchema(next, replaced, { ...known, decode });
    if (dropped) reportDroppedField(dropped, this.strict);
    for (const { path, node } of specialLeaves) reportLoss(node?.value, path, this.strict);
    return text;
  }

  /** Omits the objects of other schemas, so that hidden fields do not leak into other records. */
  #indexFor(format: JsonFormat): Omit<MergeContext, 'decode'> {
    let known = this.#indexes.get(format);
    if (known !== undefined) return known;
    const origins = this.#snapshots.filter((snapshot) => snapshot.format === format);
    known = { origins, index: new OriginIndex(), digits: new Map() };
    for (const origin of origins) known.index.add(origin);
    for (const { stored } of this.#snapshots) collectDigits(stored, known.digits);
    this.#indexes.set(format, known);
    return known;
  }
}

/**
 * Merges the encodings of a custom codec. Returns undefined if they are not JSON, or if the codec
 * does not read the result as `next`, as when its fields contain a checksum or a ciphertext.
 */
export function mergeEncoded(
  encodings: Readonly<Record<'stored' | 'read' | 'next', Uint8Array>>,
  reencode: (bytes: Uint8Array) => Buffer,
  strict: boolean,
): Uint8Array | undefined {
  const [stored, read, next] = [encodings.stored, encodings.read, encodings.next].map(parseIfJson);
  if (!stored || !read || !next) return undefined;
  const digits: Digits = new Map();
  collectDigits(stored, digits);
  const merge = new JsonMerge(next, { read, stored }, digits);
  const bytes = Buffer.from(merge.text);
  const result = attempt(() => parseIfJson(reencode(bytes)));
  if (!isSameJson(result, next)) return undefined;
  if (merge.dropped) reportDroppedField(merge.dropped, strict);
  return bytes;
}

function parseIfJson(bytes: Uint8Array): JsonNode | undefined {
  const text = decodeText(bytes) ?? '';
  return attempt((): unknown => JSON.parse(text)) === undefined ? undefined : parseJsonTree(text);
}
