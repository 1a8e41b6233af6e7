// Tells whether a schema keeps the items of an array in their stored order. If it does not, pairing
// them by position would give an item the hidden fields of another.

import { formatField, isSameJson, normalize, tryOrUndefined, type JsonNode } from './json-tree.js';
import { groupBy } from './match-items.js';

/** A part of a value, as decoded and as stored. */
export type ReadAndStored = readonly [read: JsonNode, stored: JsonNode];

/**
 * A field whose values have changed places shows that the order has changed. Otherwise, one that is
 * unique and unchanged in every item shows that it has not.
 */
export function compareOrder(
  read: readonly JsonNode[],
  stored: readonly JsonNode[],
): 'same' | 'changed' | 'unknown' {
  if (read.length !== stored.length) return 'changed';
  let isConfirmed = read.length < 2;
  const columns = isConfirmed
    ? []
    : [read.map((item, index): ReadAndStored => [item, stored[index] as JsonNode])];
  for (const column of columns) {
    const leaves = column.filter(([a, b]) => a.kind === 'leaf' && b.kind === 'leaf');
    const after = leaves.map(([a]) => a.text);
    const before = leaves.map(([a, b]) => (a.text === b.text ? b : normalize(b)).text);
    if (after.every((text, index) => text === before[index]))
      isConfirmed ||= new Set(after).size === read.length;
    else if (after.toSorted().join() === before.toSorted().join()) return 'changed';
    for (const fields of groupBy(column.flatMap(pairFields), ([a]) => a.step).values())
      columns.push(fields);
  }
  return isConfirmed ? 'same' : 'unknown';
}

function pairFields([read, stored]: ReadAndStored): ReadAndStored[] {
  const pairs: ReadAndStored[] = [];
  for (const [name, field] of read.fields ?? []) {
    const partner = stored.fields?.get(name);
    if (partner) pairs.push([field, partner]);
  }
  return pairs;
}

/**
 * Decodes `stored` with `arrays` reversed, and returns one of the decoded `parts` that does not
 * follow its item to the new position. The schema then sorts that item's array.
 */
export function findSortedPart(
  stored: JsonNode,
  arrays: readonly ReadAndStored[],
  parts: readonly JsonNode[],
  decode: (text: string) => JsonNode,
): JsonNode | undefined {
  const reversed = new Set(arrays.flat());
  const format = (node: JsonNode): string => {
    if (node.fields)
      return `{${Array.from(node.fields, ([name, field]) => formatField(name, format(field))).join()}}`;
    const items = reversed.has(node) ? node.items?.toReversed() : node.items;
    return items ? `[${items.map(format).join()}]` : node.text;
  };
  const decoded = tryOrUndefined(() => decode(format(stored)));
  // A schema that rejects another order, such as that of a tuple, does not sort.
  if (decoded === undefined) return undefined;
  const locate = ({ parent, step }: JsonNode): JsonNode | undefined => {
    if (parent === undefined) return decoded;
    if (typeof step === 'string') return locate(parent)?.fields?.get(step);
    return locate(parent)?.items?.at(reversed.has(parent) ? -1 - step : step);
  };
  return parts.find((part) => !isSameJson(part, locate(part)));
}
