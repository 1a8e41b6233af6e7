// Refuses an update of an array whose items may have been paired with each other's hidden fields.
// An update pairs each decoded item with a stored item, to keep its hidden fields. The pairing can
// be wrong if a schema reorders the items, and converts every field that tells them apart.

import type { Codec } from '../../api/codecs/codec.js';
import { invalidValueError } from './hidden-fields.js';
import { decode, formatField, isSameJson, tryOrUndefined, type JsonNode } from './json-tree.js';
import type { PartMapping } from './part-mapping.js';
import type { OriginalPart } from './original-part.js';

const REORDERED = 'cannot keep the hidden fields of its item, because the schema sorts the array';

/**
 * Tests whether the schema reorders an array whose decoded and stored items were paired by
 * position. It decodes the stored value again with the items reversed. If the schema keeps the
 * order, each converted field then appears at its item's new position.
 *
 * `base` is the value that the callback read, with each part's decoded form (`read`) and `stored`
 * form. `mapping` says which of those parts each written part comes from.
 */
export function checkItemOrder(
  base: OriginalPart,
  mapping: PartMapping,
  codec: Codec<unknown>,
): void {
  const uncertain = base.listLossy().filter((one) => one.hasAssumedOrder && one.hidesData);
  if (uncertain.length === 0) return;
  const written = new Map(Array.from(mapping.inheritsFrom, ([node, original]) => [original, node]));
  const stays = (item: OriginalPart, node = written.get(item)) =>
    node && !mapping.relocated.has(node) && isSameJson(node, item.read);
  // The pairing does not matter if all items stay as they are, or if all are dropped.
  const arrays = uncertain.filter(
    ({ items = [] }) =>
      items.some((item) => !stays(item)) && items.some((item) => written.has(item)),
  );
  const parts = arrays.flatMap((array) => array.listLossy()).filter((part) => part.isConverted);
  if (parts.length === 0) return;
  const reversed = new Set(arrays.flatMap(({ read, stored }) => [read, stored]));
  // Reversed items expose a schema that sorts. A schema that reverses the array is exposed only if
  // one item is left out as well.
  for (const omitted of [0, 1]) {
    const format = (node: JsonNode): string => {
      if (node.fields)
        return `{${Array.from(node.fields, ([name, field]) => formatField(name, format(field))).join()}}`;
      const items = reversed.has(node) ? node.items?.toReversed().slice(omitted) : node.items;
      return items ? `[${items.map(format).join()}]` : node.text;
    };
    // A schema that rejects the change, such as that of a tuple, does not sort.
    const decoded = tryOrUndefined(() => decode(codec, format(base.stored as JsonNode)));
    // Returns the node at which a part should be in the value with the reversed arrays.
    const locate = ({ parent, step }: JsonNode): JsonNode | undefined => {
      if (parent === undefined) return decoded;
      const found = locate(parent);
      return reversed.has(parent) ? found?.items?.at(-1 - Number(step)) : found?.childAt(step);
    };
    const differing = parts.filter(({ read }) => !isSameJson(read, locate(read) ?? read));
    // A part that differs on every read, such as a generated timestamp, shows nothing about the
    // order. So decode the unchanged value again, and count only the parts that stay the same.
    const again = differing.length > 0 ? decode(codec, (base.stored as JsonNode).text) : undefined;
    const reread = ({ path }: JsonNode) => path.reduce((node, step) => node?.childAt(step), again);
    const moved = differing.find(({ read }) => isSameJson(read, reread(read)));
    if (moved) throw invalidValueError(moved.read, REORDERED);
  }
}
