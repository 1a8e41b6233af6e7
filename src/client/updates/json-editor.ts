import { decodeText, isThenable, type Codec, type JsonFormat } from '../codec.js';
import { findLoss, reportDroppedField, reportLoss } from '../lossy-json.js';
import { decodeValue } from '../requests/entry.js';
import { JsonMerge, OriginIndex, type JsonOrigin } from './json-merge.js';
import { describeValue, isSameJson, parseJsonTree, type JsonNode } from './json-tree.js';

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
  readonly #indexes = new Map<JsonFormat, OriginIndex>();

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
    // An equal object from another key may differ in what the schema hides.
    if (isEqual && (replaced.read.value === value || !this.#indexFor(format).objects.has(value)))
      return replaced.storedText;
    const decode = (text: string) => describeValue(decodeValue(codec, Buffer.from(text)));
    const merge = chooseMerge(next, replaced, this.#indexFor(format), decode, this.#of(format));
    if (merge.dropped) reportDroppedField(merge.dropped, this.strict);
    for (const { path, node } of merge.encoded) reportLoss(node.value, path, this.strict);
    return merge.text;
  }

  /** Omits the objects of other schemas, so that hidden fields do not leak into other records. */
  #indexFor(format: JsonFormat): OriginIndex {
    let index = this.#indexes.get(format);
    if (index !== undefined) return index;
    this.#indexes.set(format, (index = new OriginIndex()));
    for (const snapshot of this.#of(format)) index.addObjects(snapshot);
    for (const { stored } of this.#snapshots) index.addDigits(stored);
    return index;
  }

  #of(format: JsonFormat): JsonSnapshot[] {
    return this.#snapshots.filter((snapshot) => snapshot.format === format);
  }
}

/** Returns the merge that keeps most of the stored form, and still has the callback's changes. */
function chooseMerge(
  next: JsonNode,
  origin: JsonOrigin | undefined,
  index: OriginIndex,
  decode: (text: string) => JsonNode,
  snapshots: readonly JsonSnapshot[],
): JsonMerge {
  const readsAs = (text: string, expected: JsonNode): boolean =>
    isSameJson(
      attempt(() => decode(text)),
      expected,
    );
  const merge = new JsonMerge(next, origin, index, 'all');
  if (readsAs(merge.text, next)) return merge;

  // If the schema would convert its own output again, as from cents, only the stored form is right.
  if (!snapshots.every(({ read }) => readsAs(read.text, read))) {
    merge.verify(decode(merge.text));
    return merge;
  }

  // Otherwise a plain write shows what readers must get. A change may need more than its own field,
  // for example if the schema upgrades records from an older layout.
  const plain = new JsonMerge(next, origin, index, 'digits');
  const expected = decode(plain.text);
  if (readsAs(merge.text, expected)) return merge;
  const upgraded = new JsonMerge(next, origin, index, 'unknown fields');
  return readsAs(upgraded.text, expected) ? upgraded : plain;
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
  const index = new OriginIndex();
  index.addDigits(stored);
  const merge = new JsonMerge(next, { read, stored }, index, 'all');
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

/** Returns undefined if `work` throws. */
function attempt<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}
