// Pairs the items of two JSON arrays by their content, so that an update can tell which stored item
// a decoded or written item corresponds to.

import { normalize, type JsonNode } from './json-tree.js';

/**
 * Maps each of `items` to a candidate that is equal, or else to the only one with its `id`. Each
 * candidate is used once, and equal ones are used in order.
 *
 * If only some of several equal candidates have an item, it is unknown which. Those candidates are
 * then used only if `variantOf` gives the same result for all, so that the choice makes no
 * difference.
 */
export function matchItems<T>(
  items: readonly JsonNode[],
  candidates: readonly T[],
  nodeOf: (candidate: T) => JsonNode,
  variantOf: (candidate: T) => unknown = () => undefined,
): Map<JsonNode, T> {
  const matches = new Map<JsonNode, T>();
  if (items.length === 0 || candidates.length === 0) return matches;
  const byContent = groupBy(candidates, (candidate) => nodeOf(candidate).content);
  for (const [content, equalItems] of groupBy(items, (item) => item.content)) {
    const equal = byContent.get(content) ?? [];
    if (equal.length > equalItems.length && new Set(equal.map(variantOf)).size > 1) continue;
    for (const [index, item] of equalItems.slice(0, equal.length).entries())
      matches.set(item, equal[index] as T);
  }
  const byId = groupBy(without(candidates, matches.values()), (one) => nodeOf(one).id);
  for (const [id, withId] of groupBy(without(items, matches.keys()), (item) => item.id)) {
    const found = byId.get(id);
    if (id !== undefined && withId.length === 1 && found?.length === 1)
      matches.set(withId[0] as JsonNode, found[0] as T);
  }
  return matches;
}

type Pair = readonly [JsonNode, JsonNode];

/**
 * Determines whether `read` has the items of `stored` in the same order, by comparing each field
 * across all items (a *column*). The order has changed if a column has the same values in another
 * order. Otherwise the order is the same if some column has unique values and is unchanged, and
 * else it is unknown.
 */
export function compareOrder(
  read: readonly JsonNode[],
  stored: readonly JsonNode[],
): 'same' | 'changed' | 'unknown' {
  if (read.length !== stored.length) return 'changed';
  if (read.length < 2) return 'same';
  let isConfirmed = false;
  // The first column has the items themselves. The loop appends a column for each nested field.
  const columns = [read.map((item, index): Pair => [item, stored[index] as JsonNode])];
  for (const column of columns) {
    const leaves = column.filter(([a, b]) => a.kind === 'leaf' && b.kind === 'leaf');
    const after = leaves.map(([a]) => a.text);
    // `normalize` removes differences that only parsing causes, such as 1.0 and 1.
    const before = leaves.map(([a, b]) => (a.text === b.text || !b.isJson ? b : normalize(b)).text);
    if (after.every((text, index) => text === before[index]))
      isConfirmed ||= new Set(after).size === read.length;
    else if (after.toSorted().join() === before.toSorted().join()) return 'changed';
    for (const fields of groupBy(column.flatMap(pairFields), ([a]) => a.step).values())
      columns.push(fields);
  }
  return isConfirmed ? 'same' : 'unknown';
}

function pairFields([read, stored]: Pair): Pair[] {
  const shared = [...(read.fields ?? [])].filter(([name]) => stored.childAt(name));
  return shared.map(([name, field]) => [field, stored.childAt(name) as JsonNode]);
}

export function without<T>(all: Iterable<T>, some: Iterable<T | undefined>): T[] {
  const excluded = new Set(some);
  return [...all].filter((one) => !excluded.has(one));
}

/** `Map.groupBy`, which Node.js 20 lacks. */
export function groupBy<K, T>(all: Iterable<T>, keyOf: (one: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>();
  for (const one of all) addToGroup(groups, keyOf(one), one);
  return groups;
}

export function addToGroup<K, T>(groups: Map<K, T[]>, key: K, one: T): void {
  if (!groups.get(key)?.push(one)) groups.set(key, [one]);
}
