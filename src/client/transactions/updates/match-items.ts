// Pairs the items of two arrays by their content.

import type { JsonNode } from './json-tree.js';

/**
 * Maps each of `items` to a candidate that is equal, or else to the only one with its `id`. Each
 * candidate is used once, and equal ones are used in order.
 *
 * If only some of several equal candidates have an item, nothing tells which. They are then used
 * only if they have the same `variantOf`, so that the choice makes no difference.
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

export function without<T>(all: Iterable<T>, some: Iterable<T | undefined>): T[] {
  const excluded = new Set(some);
  return [...all].filter((one) => !excluded.has(one));
}

/** `Map.groupBy`, which Node.js 20 lacks. */
export function groupBy<K, T>(all: Iterable<T>, keyOf: (one: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>();
  for (const one of all) {
    const key = keyOf(one);
    const group = groups.get(key);
    if (group === undefined) groups.set(key, [one]);
    else group.push(one);
  }
  return groups;
}
