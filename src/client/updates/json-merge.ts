// The three-way JSON merge behind read-modify-writes such as `kv.atomic`. It preserves stored data
// that decoding lost, such as fields that a schema hides or converts, and the digits of large
// integers. For example, with a schema that does not know the field `vip`:
//
//   stored  {"id":9007199254740993,"name":"Ann","vip":true}   the text in the database
//   read    {"id":9007199254740992,"name":"Ann"}              what the callback received
//   next    {"id":9007199254740992,"name":"Bo"}               what the callback returned
//   result  {"id":9007199254740993,"name":"Bo","vip":true}    only the callback's change is applied
//
// Each input is a tree of `JsonNode`s. A node has its JSON `text`, `fields` if it is an object, and
// `items` if it is an array. A node that was built from a JavaScript value, rather than parsed from
// text, also has that `value`.
//
// The *origin* of a part of `next` is the pair of `read` and `stored` nodes that it came from. An
// origin has no `stored` node if the codec made the part up, for example as a default.

import { KvError } from '../../core/errors.js';
import { jsonCodec } from '../codec.js';
import { formatPath, type JsonPath } from '../lossy-json.js';
import {
  collectFieldTexts,
  findConvertedPath,
  findHiddenPath,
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
   * The caller must report it.
   */
  dropped: JsonPath | undefined;
  /** Values such as a Set or NaN. The caller must report those that JSON cannot represent. */
  readonly specialLeaves: LocatedNode[] = [];
  /**
   * Parts for which the merge had to guess the stored form. The caller must decode `text`, and
   * check that these parts come out unchanged.
   */
  readonly guessedParts: LocatedNode[] = [];
  /**
   * Changes to fields that have no stored counterpart, with their old values. The codec may compute
   * such fields, and then ignores the change. The caller must decode `text` to find out.
   */
  readonly unstoredChanges: LocatedNode[] = [];

  constructor(
    next: JsonNode,
    origin: JsonOrigin | undefined,
    /**
     * Maps each rounded integer to its stored digits, as in "9007199254740992" to
     * "9007199254740993". The entry is undefined if several stored integers round to that key.
     */
    private readonly exactDigits: ExactDigits,
    /** Finds the origin of an object that the callback has moved or copied to another path. */
    private readonly originIndex?: OriginIndex,
  ) {
    this.text = this.#merge(next, origin, []);
  }

  /** Returns the text to store for `next`, the part of the callback's result at `path`. */
  #merge(next: JsonNode, originAtSamePath: JsonOrigin | undefined, path: JsonPath): string {
    const origin = this.#findOrigin(next, originAtSamePath);
    if (next.text === origin?.read.text) {
      // The callback left this part unchanged, so its stored text is reused. Inside an array that
      // is a guess: read and stored items are paired by position, which is wrong if the schema
      // sorts them. It is also a guess if there is no stored text.
      if (!origin.stored || path.some((step) => typeof step === 'number'))
        this.guessedParts.push({ path, node: next });
      if (origin.stored) return origin.stored.text;
    }
    if (next.fields) return this.#mergeObject(next, origin, path);
    if (next.items) return this.#mergeArray(next, origin, path);
    return this.#encodeLeaf(next, path);
  }

  /**
   * Finds the origin of `next`. The best evidence is that the callback received this very
   * JavaScript value, here or at another path. The fallbacks are the old part at the same path, and
   * then a similar object with the same `id` field.
   */
  #findOrigin(next: JsonNode, originAtSamePath: JsonOrigin | undefined): JsonOrigin | undefined {
    if (originAtSamePath !== undefined && originAtSamePath.read.value === next.value)
      return originAtSamePath;
    return (
      this.originIndex?.findByObjectIdentity(next) ??
      originAtSamePath ??
      this.originIndex?.findByIdField(next)
    );
  }

  #mergeObject(next: JsonNode, origin: JsonOrigin | undefined, path: JsonPath): string {
    const fields = next.fields as ReadonlyMap<string, JsonNode>;
    const readFields = origin?.read.fields;
    // Stored fields can be paired by name only if the part was also read as an object.
    const storedFields = readFields && origin?.stored?.fields;
    const texts = new Map<string, string>();
    for (const [name, field] of fields) {
      const read = readFields?.get(name);
      const stored = storedFields?.get(name);
      const fieldPath = [...path, name];
      if (storedFields && !stored) {
        // A default that the callback has left alone stays absent.
        if (isSameJson(read, field)) continue;
        // The callback changed or added a field that is not in the stored object.
        this.unstoredChanges.push({ path: fieldPath, node: read });
      } else if (!origin && this.originIndex?.looksCopiedFromConvertedField(next, name, field))
        // The object has no origin, but this field looks copied from one that the schema converted
        // (say from "5" to 5). Storing the decoded form may make the schema convert it twice.
        this.guessedParts.push({ path: fieldPath, node: field });
      // Merge with the old field only if the new one is an edit of it, rather than a replacement.
      // `compareItems` guesses that from their `id` fields, or from how much they have in common.
      const isEdit =
        read && (read.value === field.value || compareItems(read, field) !== 'different');
      texts.set(name, this.#merge(field, isEdit ? { read, stored } : undefined, fieldPath));
    }
    if (storedFields === undefined) return formatObject(texts);
    // Record the fields that the callback removed, but that were never stored.
    for (const [name, node] of readFields ?? [])
      if (!fields.has(name) && !storedFields.has(name))
        this.unstoredChanges.push({ path: [...path, name], node });
    // Keep the stored fields that the callback never saw.
    for (const [name, { text }] of storedFields)
      if (!readFields?.has(name) && !fields.has(name)) texts.set(name, text);
    return formatObject(texts);
  }

  #mergeArray(next: JsonNode, origin: JsonOrigin | undefined, path: JsonPath): string {
    const origins = origin?.read.items ? this.#findItemOrigins(next, origin, path) : [];
    const items = next.items?.map((item, itemIndex) =>
      this.#merge(item, origins[itemIndex], [...path, itemIndex]),
    );
    return `[${items?.join()}]`;
  }

  /**
   * Returns the origin of each item of the array `next`, or an empty list if no item gets one.
   * Throws if an item that cannot be identified might lose the stored form of a converted value.
   */
  #findItemOrigins(next: JsonNode, origin: JsonOrigin, path: JsonPath): (JsonOrigin | undefined)[] {
    const read = origin.read.items ?? [];
    const stored = origin.stored?.items;
    // Items need no origin if decoding lost nothing. The exception is an integer of 16 digits or more,
    // which needs its origin if another stored integer rounds to it.
    const isSameText = origin.read.text === origin.stored?.text;
    if (isSameText && !/\d{16}/.test(origin.read.text)) return [];
    // If the schema added or removed items, they cannot be paired with the stored ones.
    if (stored && stored.length !== read.length) {
      // `findHiddenPath` locates a stored part that the callback never saw, which is now lost.
      this.dropped ??= findHiddenPath(origin, path);
      this.guessedParts.push({ path, node: next });
      return [];
    }
    const originAt = (itemIndex: number) => ({
      read: read[itemIndex] as JsonNode,
      stored: stored?.[itemIndex],
    });
    // Find each new item's old index: by object identity, then equal value, then a unique field
    // such as an id, then position.
    const matches = matchItems(read, stored ?? read, next.items ?? []);
    // An ambiguous old item was either removed, or changed into one of the unmatched new items.
    // Collect the field values of those new items, to look for traces of the old item.
    const hasAmbiguousItems = matches.ambiguousOldIndexes.length > 0;
    const unmatchedNewItems = next.items?.filter(
      (_, itemIndex) => hasAmbiguousItems && matches.oldIndexes[itemIndex] === undefined,
    );
    const newFieldTexts = new Set(unmatchedNewItems?.flatMap((item) => collectFieldTexts(item)));
    for (const itemIndex of matches.ambiguousOldIndexes) {
      // Say the schema converted the old item's "5" to 5, and an unmatched new item contains that
      // 5. The new item is probably a copy, and writing it would replace the stored "5" with 5.
      const converted = findConvertedPath(originAt(itemIndex), newFieldTexts, [...path, itemIndex]);
      if (converted) {
        const advice = 'Modify the item in place instead of copying it, or give it an id.';
        throw cannotPreserveError(converted, 'its array item cannot be identified', advice);
      }
      this.dropped ??= findHiddenPath(originAt(itemIndex), [...path, itemIndex]);
    }
    return matches.oldIndexes.map((oldIndex) =>
      oldIndex === undefined ? undefined : originAt(oldIndex),
    );
  }

  /** Encodes a value that is not an object or array, restoring the digits of a rounded integer. */
  #encodeLeaf(node: JsonNode, path: JsonPath): string {
    const { text, value } = node;
    if (this.exactDigits.has(text)) {
      const exactDigits = this.exactDigits.get(text);
      if (exactDigits !== undefined) return exactDigits;
      throw cannotPreserveError(path, `several integers round to ${text}`, EDIT_AS_TEXT_ADVICE);
    }
    // The text is valid JSON if the node was parsed from text, or is a string or finite number.
    const isParsedFromText = !('value' in node);
    if (isParsedFromText || typeof value === 'string' || Number.isFinite(value)) return text;
    if (typeof value === 'bigint')
      throw invalidValueError(
        path,
        'is a BigInt, which JSON cannot represent',
        'Store it as a string.',
      );
    this.specialLeaves.push({ path, node });
    // As `JSON.stringify` does in an array, write null for undefined, a function or a symbol.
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
