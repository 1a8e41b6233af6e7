// An update stores a *merged text*: the callback's result (`next`), with unchanged parts in their
// stored form and with hidden fields. This file compares that result with what the next get would
// read from the merged text. A part that would read differently is a *misread*. `SchemaMerge` tries
// to correct these.

import { isSameJson, type JsonNode } from './json-tree.js';
import type { PartMapping } from './part-mapping.js';
import { matchItems, without } from './match-items.js';

/**
 * Why a part does not read as the callback returned it:
 * - `computed`: the schema computes the part, so it would differ after a `put` too.
 * - `fixable`: the part may read correctly if more of the value is stored as `put` would store it.
 * - `overridden`: other stored fields undo the callback's change, or add a field.
 */
export type Misread = 'computed' | 'fixable' | 'overridden';

/**
 * `afterMerge` is the decoded merged text. `afterPut` is what a get would read after a plain `put`
 * of `next`, or undefined if the schema rejects that value.
 */
export function findMisreads(
  next: JsonNode,
  afterMerge: JsonNode,
  afterPut: JsonNode | undefined,
  { originals }: PartMapping,
): Map<JsonNode, Misread> {
  const misreads = new Map<JsonNode, Misread>();
  /** Whether a field that was not stored under its own name still reads as before its change. */
  const isIgnored = (parent: JsonNode | undefined, name: string, decoded?: JsonNode): boolean => {
    const fields = parent && originals.get(parent)?.fields;
    return !!fields && !fields.get(name)?.stored && isSameJson(decoded, fields.get(name)?.read);
  };
  const compare = (node: JsonNode, decoded?: JsonNode, put?: JsonNode): void => {
    if (node.fields && decoded?.fields) {
      for (const [name, field] of node.fields)
        compare(field, decoded.childAt(name), put?.childAt(name));
      for (const [name, field] of decoded.fields)
        if (!node.childAt(name) && (afterPut ? !put?.childAt(name) : isIgnored(node, name, field)))
          misreads.set(field, 'overridden');
      return;
    }
    if (isSameJson(node, decoded)) return;
    // The part as the callback had received it, and its stored form.
    const { read, stored } = originals.get(node) ?? {};
    const isUntouched = isSameJson(node, read);
    const pairs = node.items && decoded?.items && align(node.items, decoded.items, !isUntouched);
    if (pairs) {
      for (const [item, partner] of pairs) compare(item, partner, put?.childAt(partner.step));
    } else if (isSameJson(node, put)) {
      // A plain put would read correctly, so the merged stored forms cause the difference.
      misreads.set(node, isUntouched ? 'fixable' : 'overridden');
    } else if (isUntouched || (afterPut && isSameJson(decoded, put))) {
      misreads.set(node, 'computed');
    } else if (isIgnored(node.parent, node.name, decoded)) {
      const hidesData = originals.get(node.parent ?? node)?.root.hidesData;
      misreads.set(node, hidesData ? 'overridden' : 'fixable');
    } else {
      misreads.set(node, afterPut && (stored || !decoded) ? 'fixable' : 'computed');
    }
  };
  compare(next, afterMerge, afterPut);
  return misreads;
}

/**
 * Pairs the items of a written array with the decoded items, omitting those that are equal in
 * place. If the callback has changed the array, the schema may have sorted or filtered it. Returns
 * undefined if the items cannot be paired.
 */
function align(
  items: readonly JsonNode[],
  decoded: readonly JsonNode[],
  hasChanged: boolean,
): (readonly [JsonNode, JsonNode])[] | undefined {
  const differing = items.filter((item, index) => !isSameJson(item, decoded[index]));
  const candidates = decoded.filter((item, index) => !isSameJson(items[index], item));
  const matches = matchItems(hasChanged ? differing : [], candidates, (node) => node);
  const [left, right] = [without(differing, matches.keys()), without(candidates, matches.values())];
  if (left.length !== right.length && (right.length > 0 || !hasChanged)) return undefined;
  return [...matches, ...right.map((item, index) => [left[index] as JsonNode, item] as const)];
}
