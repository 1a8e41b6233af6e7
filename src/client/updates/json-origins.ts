// Helpers for the three-way JSON merge (json-merge.ts), which preserves stored data that an
// update's callback did not touch.
//
// The callback *reads* a value through a codec, so it may not see the *stored* form. For example,
// `{"age":"5","tag":1}` is stored, and is read as `{"age":5}`. The codec has *converted* `age` and
// *hidden* `tag`. An *origin* pairs the two forms of a value, or of a part of it.
//
// A `JsonNode` has its JSON `text`, and `fields` if it is an object or `items` if it is an array. A
// `step` is a field name or an array index.

import type { JsonPath } from '../lossy-json.js';
import { childAt, childrenOf, normalizeText, type JsonNode } from './json-tree.js';

/** A value or a part of one, both as the callback received it and as it is stored. */
export interface JsonOrigin {
  readonly read: JsonNode;
  /** Undefined if the codec produced this part, for example as a default. */
  readonly stored: JsonNode | undefined;
}

/**
 * Maps the text of a rounded large integer to its exact stored digits, or to undefined if several
 * stored integers round to it.
 */
export type ExactDigits = Map<string, string | undefined>;

/** Adds the integers in `stored` that `JSON.parse` rounds. They all have at least 16 digits. */
export function collectExactDigits(stored: JsonNode, digits: ExactDigits): void {
  // Skip any subtree that has no run of 16 digits.
  if (!/\d{16}/.test(stored.text)) return;
  for (const [, child] of childrenOf(stored)) collectExactDigits(child, digits);
  const isUnsafeInteger = /^-?\d+$/.test(stored.text) && !Number.isSafeInteger(Number(stored.text));
  if (!isUnsafeInteger) return;
  const rounded = String(Number(stored.text));
  const isUnique = !digits.has(rounded) || digits.get(rounded) === stored.text;
  digits.set(rounded, isUnique ? stored.text : undefined);
}

/** Finds the stored form of an object that a callback has moved or copied to another place. */
export class OriginIndex {
  /** Origins by the identity of the decoded JavaScript object. */
  readonly #byObject = new Map<unknown, JsonOrigin>();
  /** Origins by the text of their `id` field. */
  readonly #byId = new Map<string, JsonOrigin[]>();
  /** The objects with a converted field, by that field's name and text. */
  readonly #byConvertedField = new Map<string, JsonNode[]>();

  /** Indexes an object or array, and its descendants if its read and stored forms differ. */
  add({ read, stored }: JsonOrigin): void {
    if (stored === undefined || !(read.fields ?? read.items)) return;
    const origin = { read, stored };
    if (read.value) this.#byObject.set(read.value, origin);
    // If the two forms are equal, the descendants have nothing to preserve. If the codec changed
    // the number of array items, the items cannot be paired by position.
    if (read.text === stored.text || read.items?.length !== stored.items?.length) return;
    const id = read.fields?.get('id')?.text;
    if (id !== undefined) append(this.#byId, id, origin);
    for (const [step, child] of childrenOf(read)) {
      const storedChild = childAt(stored, step);
      if (read.fields && storedChild && storedChild.text !== child.text)
        append(this.#byConvertedField, fieldText(step, child), read);
      this.add({ read: child, stored: storedChild });
    }
  }

  /** Returns the origin of the identical JavaScript object that `node` describes. */
  findByObjectIdentity(node: JsonNode): JsonOrigin | undefined {
    return this.#byObject.get(node.value);
  }

  /**
   * Returns the origin that has the same `id` as `node` and resembles it, if there is exactly one.
   */
  findByIdField(node: JsonNode): JsonOrigin | undefined {
    const id = node.fields?.get('id')?.text;
    const found = this.#byId.get(id ?? '')?.filter(({ read }) => looksCopied(read, node));
    return found?.length === 1 ? found[0] : undefined;
  }

  /** Whether a field of a new object seems to be copied from a field that the codec has converted. */
  looksCopiedFromConvertedField(node: JsonNode, name: string, field: JsonNode): boolean {
    const owners = this.#byConvertedField.get(fieldText(name, field));
    return owners?.some((owner) => looksCopied(owner, node)) ?? false;
  }
}

/** Whether `copy` has all fields of `original`, and at least half of them with the same value. */
function looksCopied(original: JsonNode, copy: JsonNode): boolean {
  const fields = [...childrenOf(original)];
  const equal = fields.filter(([name, { text }]) => childAt(copy, name)?.text === text);
  return equal.length >= fields.length / 2 && fields.every(([name]) => childAt(copy, name));
}

function append<T>(lists: Map<string, T[]>, key: string, item: T): void {
  const list = lists.get(key);
  if (list === undefined) lists.set(key, [item]);
  else list.push(item);
}

/** Returns `"name":value` for a field, or only the value for an array item. */
function fieldText(step: string | number | undefined, { text }: JsonNode): string {
  return typeof step === 'string' ? `${JSON.stringify(step)}:${text}` : text;
}

/**
 * Returns the {@link fieldText} of `node` and all its descendants. For example, `{"a":[1]}` gives
 * `{"a":[1]}`, `"a":[1]` and `1`.
 */
export function collectFieldTexts(node: JsonNode, step?: string | number): string[] {
  const inner = Array.from(childrenOf(node), ([name, child]) => collectFieldTexts(child, name));
  return [fieldText(step, node), ...inner.flat()];
}

/**
 * Returns the path of a stored field or array item that the codec hides from the callback, if any.
 */
export function findHiddenPath(origin: JsonOrigin, path: JsonPath): JsonPath | undefined {
  for (const [step, read, stored] of pairChildren(origin)) {
    const found = read ? findHiddenPath({ read, stored }, [...path, step]) : [...path, step];
    if (found) return found;
  }
  return undefined;
}

/**
 * Returns the path of a part that the codec has converted or rounded, and whose decoded form is
 * among `fieldTexts`, the fields about to be written. For example, if `"age":"5"` is stored and
 * read as `"age":5`, then writing `"age":5` would change the stored type.
 */
export function findConvertedPath(
  origin: JsonOrigin,
  fieldTexts: ReadonlySet<string>,
  path: JsonPath,
): JsonPath | undefined {
  const { read, stored } = origin;
  if (stored === undefined || stored.text === read.text) return undefined;
  // The two forms cannot be compared child by child, so compare them as a whole.
  if (!haveSameShape(origin)) {
    // A decimal with 15 or more fractional digits may have been rounded by parsing.
    const isConvertedOrRounded =
      normalizeText(stored) !== read.text || /^-?\d+\.\d{15}/.test(stored.text);
    return isConvertedOrRounded && fieldTexts.has(fieldText(path.at(-1), read)) ? path : undefined;
  }
  for (const [step, child, storedChild] of pairChildren(origin)) {
    if (child === undefined) continue;
    const childOrigin = { read: child, stored: storedChild };
    const found = findConvertedPath(childOrigin, fieldTexts, [...path, step]);
    if (found) return found;
  }
  return undefined;
}

/** Whether the read and stored forms are both objects, or both arrays. */
function haveSameShape({ read, stored }: JsonOrigin): boolean {
  return Boolean((read.fields && stored?.fields) ?? (read.items && stored?.items));
}

/**
 * Yields each stored child with the child that was read in its place, or with undefined if there is
 * none. Skips array items that the codec has only reordered.
 */
function* pairChildren(
  origin: JsonOrigin,
): Iterable<[step: string | number, read: JsonNode | undefined, stored: JsonNode]> {
  const { read, stored } = origin;
  if (stored === undefined || !haveSameShape(origin)) return;
  const readItems = new Set(read.items?.map(({ text }) => text));
  const canPairByStep = read.items?.length === stored.items?.length;
  for (const [step, child] of childrenOf(stored)) {
    const readChild = canPairByStep ? childAt(read, step) : undefined;
    // Only an array item can be reordered: an equal item was read, but at another position.
    const itemText = stored.items && normalizeText(child);
    const isReordered =
      itemText !== undefined && itemText !== readChild?.text && readItems.has(itemText);
    if (!isReordered) yield [step, readChild, child];
  }
}
