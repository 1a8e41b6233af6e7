// The three-way JSON merge behind read-modify-writes such as `kv.atomic`. It preserves stored data
// that decoding lost, such as fields that a schema hides or converts, and the digits of large
// integers. Its inputs are trees (`JsonNode`) of three versions of a value:
//
// - `stored`: the text in the database.
// - `read`: what the codec decoded from it and passed to the callback.
// - `next`: what the callback returned.
//
// The `read` and `stored` nodes that a part of `next` came from are its *origin*.

import { KvError } from '../../core/errors.js';
import { jsonCodec } from '../codec.js';
import { formatPath, type JsonPath } from '../lossy-json.js';
import {
  collectFieldTexts,
  findConverted,
  findHidden,
  type ExactDigits,
  type JsonOrigin,
  type OriginIndex,
} from './json-origins.js';
import { isSameJson, formatObject, type JsonNode } from './json-tree.js';
import { compareItems, matchItems } from './match-items.js';

const NO_SCHEMA_ADVICE = 'Make this update without the schema, through kv.withCodec(json()).';
const EDIT_AS_TEXT_ADVICE =
  'Edit this value as text, through kv.withCodec(textCodec). Store large integers as strings.';

/** A part of a value, with its path. `node` is undefined if the part is absent. */
export interface LocatedNode {
  readonly path: JsonPath;
  readonly node: JsonNode | undefined;
}

/**
 * Applies the difference between `read` and `next` to `stored`, and puts the result in `text`. A
 * part without an origin is encoded as it is, except that rounded integers get their digits back.
 * The other fields list what the caller must verify or report.
 */
export class JsonMerge {
  readonly text: string;
  /**
   * The path of the first stored part that the codec hides and that the merge could not preserve.
   */
  dropped: JsonPath | undefined;
  /** The leaves that were encoded from objects or special values, which JSON may not represent. */
  readonly specialLeaves: LocatedNode[] = [];
  /**
   * Unchanged parts whose stored form is uncertain. `text` is correct only if they decode as
   * before.
   */
  readonly uncertainParts: LocatedNode[] = [];
  /**
   * Changes to fields that have no stored counterpart, with their old values. The codec may compute
   * such fields, and then ignores the change.
   */
  readonly unstoredChanges: LocatedNode[] = [];

  constructor(
    next: JsonNode,
    origin: JsonOrigin | undefined,
    private readonly digits: ExactDigits,
    private readonly index?: OriginIndex,
  ) {
    this.text = this.#merge(next, origin, []);
  }

  #merge(next: JsonNode, positional: JsonOrigin | undefined, path: JsonPath): string {
    const origin = this.#findOrigin(next, positional);
    if (next.text === origin?.read.text) {
      // Array items are paired with stored ones by position, which is wrong if the schema sorts them.
      if (!origin.stored || path.some((step) => typeof step === 'number'))
        this.uncertainParts.push({ path, node: next });
      if (origin.stored) return origin.stored.text;
    }
    if (next.fields) return this.#mergeObject(next, origin, path);
    if (next.items) return this.#mergeArray(next, origin, path);
    return this.#encodeLeaf(next, path);
  }

  /** Finds the origin of `next`. `positional` is the origin of what used to be at the same path. */
  #findOrigin(next: JsonNode, positional: JsonOrigin | undefined): JsonOrigin | undefined {
    if (positional !== undefined && positional.read.value === next.value) return positional;
    return this.index?.findSame(next) ?? positional ?? this.index?.findById(next);
  }

  #mergeObject(next: JsonNode, origin: JsonOrigin | undefined, path: JsonPath): string {
    const fields = next.fields as ReadonlyMap<string, JsonNode>;
    const readFields = origin?.read.fields;
    const storedFields = readFields && origin?.stored?.fields;
    const texts = new Map<string, string>();
    for (const [name, field] of fields) {
      const [read, stored] = [readFields?.get(name), storedFields?.get(name)];
      const fieldPath = [...path, name];
      if (storedFields && !stored) {
        // A default that the callback has left alone stays absent.
        if (isSameJson(read, field)) continue;
        this.unstoredChanges.push({ path: fieldPath, node: read });
      } else if (!origin && this.index?.isConverted(next, name, field))
        this.uncertainParts.push({ path: fieldPath, node: field });
      // Merge with the old field only if the new one is an edit of it, rather than a replacement.
      const isEdit =
        read && (read.value === field.value || compareItems(read, field) !== 'different');
      texts.set(name, this.#merge(field, isEdit ? { read, stored } : undefined, fieldPath));
    }
    if (storedFields === undefined) return formatObject(texts);
    for (const [name, node] of readFields ?? [])
      if (!fields.has(name) && !storedFields.has(name))
        this.unstoredChanges.push({ path: [...path, name], node });
    // Keep the stored fields that the callback never saw.
    for (const [name, { text }] of storedFields)
      if (!readFields?.has(name) && !fields.has(name)) texts.set(name, text);
    return formatObject(texts);
  }

  #mergeArray(next: JsonNode, origin: JsonOrigin | undefined, path: JsonPath): string {
    const origins = origin?.read.items ? this.#traceItems(next, origin, path) : [];
    const items = next.items?.map((item, itemIndex) =>
      this.#merge(item, origins[itemIndex], [...path, itemIndex]),
    );
    return `[${items?.join()}]`;
  }

  /** Returns the origin of each item of the array `next`. Missing elements have no origin. */
  #traceItems(next: JsonNode, origin: JsonOrigin, path: JsonPath): (JsonOrigin | undefined)[] {
    const [read = [], stored] = [origin.read.items, origin.stored?.items];
    // Nothing was lost if the texts are equal and no number is long enough to have been rounded.
    if (origin.read.text === origin.stored?.text && !/\d{16}/.test(origin.read.text)) return [];
    // If the schema added or removed items, they cannot be paired with the stored ones.
    if (stored && stored.length !== read.length) {
      this.dropped ??= findHidden(origin, path);
      this.uncertainParts.push({ path, node: next });
      return [];
    }
    const originAt = (itemIndex: number) => ({
      read: read[itemIndex] as JsonNode,
      stored: stored?.[itemIndex],
    });
    const { origins, uncertain } = matchItems(read, stored ?? read, next.items ?? []);
    const untraced = next.items?.filter(
      (_, itemIndex) => uncertain.length > 0 && origins[itemIndex] === undefined,
    );
    const untracedFields = new Set(untraced?.flatMap((item) => collectFieldTexts(item)));
    for (const itemIndex of uncertain) {
      const converted = findConverted(originAt(itemIndex), untracedFields, [...path, itemIndex]);
      if (converted) {
        const advice = 'Modify the item in place instead of copying it, or give it an id.';
        throw cannotPreserveError(converted, 'its array item cannot be identified', advice);
      }
      this.dropped ??= findHidden(originAt(itemIndex), [...path, itemIndex]);
    }
    return origins.map((itemIndex) => (itemIndex === undefined ? undefined : originAt(itemIndex)));
  }

  /** Encodes a value that is not an object or array, restoring the digits of a rounded integer. */
  #encodeLeaf(node: JsonNode, path: JsonPath): string {
    const { text, value } = node;
    if (this.digits.has(text)) {
      const digits = this.digits.get(text);
      if (digits !== undefined) return digits;
      throw cannotPreserveError(path, `several integers round to ${text}`, EDIT_AS_TEXT_ADVICE);
    }
    if (!('value' in node) || typeof value === 'string' || Number.isFinite(value)) return text;
    if (typeof value === 'bigint')
      throw invalidValueError(path, 'is a BigInt, which JSON cannot hold', 'Store it as a string.');
    this.specialLeaves.push({ path, node });
    if (JSON.stringify(value) === undefined) return 'null';
    return Buffer.from(jsonCodec.encode(value)).toString();
  }
}

export function cannotPreserveError(
  path: JsonPath,
  reason: string,
  advice = NO_SCHEMA_ADVICE,
): KvError {
  return invalidValueError(path, `cannot keep its stored value, because ${reason}`, advice);
}

export function invalidValueError(
  path: JsonPath,
  problem: string,
  advice = NO_SCHEMA_ADVICE,
): KvError {
  const message = `value: ${formatPath(path)} ${problem}; nothing was written`;
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
