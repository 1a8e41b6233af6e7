// Works out which items of an array an update's callback kept, changed, added or removed. A codec
// may hide some stored fields from the callback. The JSON merge (json-merge.ts) uses these matches
// to give each item its hidden fields back.
//
// An item's *origin* is the index of the old item that it came from. Items are `JsonNode`s: `text`
// is an item's JSON, and `value` is the JavaScript value itself.

import { childAt, childrenOf, type JsonNode } from './json-tree.js';

export interface ItemMatches {
  /**
   * For each new item, the index of the old item that it came from, or undefined if it was added.
   */
  readonly oldIndexes: readonly (number | undefined)[];
  /** The old items for which it is impossible to tell whether they were changed or removed. */
  readonly ambiguousOldIndexes: readonly number[];
}

/**
 * Matches the items of the new array to those of the old one. `oldItems` are as the callback
 * received them, and `storedItems` are the same items with their hidden fields. The rules, in
 * order, are:
 *
 * 1. The same JavaScript object.
 * 2. An equal value.
 * 3. A shared field value that only one old item has, such as an id.
 * 4. The same position between items that are already matched.
 *
 * Rules 3 and 4 also require that {@link compareItems} considers the two items the same.
 *
 * For example, if `[{id:1,n:5}, {id:2,n:5}]` becomes `[{id:2,n:6}, {id:3,n:7}]`, the first new item
 * matches old item 1 by rule 3, and the second one counts as added.
 */
export function matchItems(
  oldItems: readonly JsonNode[],
  storedItems: readonly JsonNode[],
  newItems: readonly JsonNode[],
): ItemMatches {
  const matcher = new ItemMatcher(oldItems, newItems);
  matcher.matchSameObjects();
  const hasSameObjects = matcher.origins.some((origin) => origin !== undefined);
  matcher.matchEqualItems(storedItems);
  matcher.matchUniqueFields();
  // If the callback copies `[{n:1}, {n:2}]` to `[{n:2}, {n:3}]`, it may have incremented both
  // items, or removed the first and appended one. Neither can be ruled out, so nothing is matched.
  if (!hasSameObjects && matcher.mayBeChangedInPlace())
    return { oldIndexes: [], ambiguousOldIndexes: [...oldItems.keys()] };
  matcher.matchPositions();
  return { oldIndexes: matcher.origins, ambiguousOldIndexes: matcher.ambiguousOldIndexes };
}

/**
 * Decides whether `next` is a modified copy of `old`, or a new object that must not inherit its
 * hidden fields. An `id` field is the best evidence. Without one, the first field usually
 * identifies an object, so a copy must keep that field and at least half of all fields unchanged.
 */
export function compareItems(old: JsonNode, next: JsonNode): 'same' | 'different' | 'uncertain' {
  const fields = [...childrenOf(old)];
  const changed = fields.filter(([name, { text }]) => childAt(next, name)?.text !== text);
  if (old.fields?.has('id') && next.fields?.has('id')) {
    if (changed.every(([name]) => name !== 'id')) return 'same';
    // Only the id differs: this may be a renumbered item or a new one.
    return changed.length > 1 ? 'different' : 'uncertain';
  }
  // `changed` is in field order, so it begins with the first field if that field has changed.
  const keepsFirstField = changed[0] !== fields[0];
  return keepsFirstField && changed.length <= fields.length / 2 ? 'same' : 'uncertain';
}

/** Holds the matches so far, and applies one rule per method. `index` refers to a new item. */
class ItemMatcher {
  /** The origin of each new item, or undefined while the item is unmatched. */
  readonly origins: (number | undefined)[];
  /** The old items that no new item has been matched to. */
  readonly #unmatchedOld: Set<number>;
  /** The old items that a new item might have come from, although no rule could match them. */
  readonly #possibleOrigins = new Set<number>();

  constructor(
    private readonly read: readonly JsonNode[],
    private readonly next: readonly JsonNode[],
  ) {
    this.origins = next.map(() => undefined);
    this.#unmatchedOld = new Set(read.keys());
  }

  /** The old items that are still unmatched, but that an unmatched new item may have come from. */
  get ambiguousOldIndexes(): number[] {
    if (this.#listUnmatchedNew().length === 0) return [];
    return [...this.#unmatchedOld].filter((origin) => this.#possibleOrigins.has(origin));
  }

  matchSameObjects(): void {
    const indexes = new Map(this.read.map(({ value }, index) => [value, index]));
    for (const [index, item] of this.#listUnmatchedNew())
      if (isContainer(item) && item.value) this.#match(index, indexes.get(item.value));
  }

  matchEqualItems(stored: readonly JsonNode[]): void {
    const { read, next } = this;
    // Prefer an equal item at the same position, and then look for equal items elsewhere.
    if (read.length === next.length)
      for (const [index, { text }] of this.#listUnmatchedNew())
        if (text === read[index]?.text) this.#match(index, index);
    const newItemsByText = groupBy(this.#listUnmatchedNew(), ([, { text }]) => text);
    const oldIndexesByText = groupBy(this.#unmatchedOld, (index) => (read[index] as JsonNode).text);
    for (const [text, old] of oldIndexesByText) {
      const equal = newItemsByText.get(text) ?? [];
      // Equal-looking items may differ in their hidden fields. If the callback removed only some of
      // those items, it is unclear which ones remain.
      const isNoneRemoved = equal.length >= old.length;
      const isUnambiguous =
        isNoneRemoved || new Set(old.map((index) => stored[index]?.text)).size === 1;
      if (isUnambiguous) equal.forEach(([index], n) => this.#match(index, old[n]));
      else if (equal.length > 0) for (const origin of old) this.#possibleOrigins.add(origin);
    }
  }

  /**
   * Matches by fields whose value only one old item has. Pairs that share more such fields go
   * first, and then those that are closer in position.
   */
  matchUniqueFields(): void {
    const unmatched = this.#listUnmatchedNew().filter(([, item]) => isContainer(item));
    if (unmatched.length === 0 || this.#unmatchedOld.size === 0) return;
    // Maps a field's text to the old item that has it, or to undefined if several items do.
    const oldIndexByField = new Map<string, number | undefined>();
    for (const [index, item] of this.read.entries())
      for (const field of fieldTexts(item))
        oldIndexByField.set(field, oldIndexByField.has(field) ? undefined : index);
    const pairs = unmatched.flatMap(([index, item]) => {
      // Count the unique fields that this new item shares with each old item.
      const shared = groupBy(fieldTexts(item), (field) => oldIndexByField.get(field));
      return Array.from(shared, ([origin, { length }]) => ({ index, origin, count: length }));
    });
    const distance = ({ index, origin = 0 }: (typeof pairs)[number]) => Math.abs(index - origin);
    pairs.sort((a, b) => b.count - a.count || distance(a) - distance(b));
    for (const { index, origin } of pairs) this.#matchIfSimilar(index, origin);
  }

  /**
   * Whether the callback may have edited every item in place, so that an item only seems to have
   * moved because its new value equals another item's old value.
   */
  mayBeChangedInPlace(): boolean {
    return (
      this.read.length === this.next.length &&
      this.#listUnmatchedNew().some(([, item]) => isContainer(item) && !hasId(item)) &&
      this.origins.some((origin, index) => origin !== undefined && origin !== index)
    );
  }

  /**
   * Pairs the remaining items by position. A *gap* is a run of unmatched items after a matched
   * item. With A and B matched, `[A, x, B]` and `[A, y, B]` each have a gap after A, so x is paired
   * with y.
   */
  matchPositions(): void {
    const { read, next } = this;
    const oldGaps = findGaps(read, (index) => (this.#unmatchedOld.has(index) ? undefined : index));
    const newGaps = findGaps(next, (index) => this.origins[index]);
    for (const [precedingOrigin, newGap] of newGaps) {
      const oldGap = oldGaps.get(precedingOrigin) ?? [];
      if (oldGap.length === newGap.length) {
        newGap.forEach((index, n) => this.#matchIfSimilar(index, oldGap[n]));
        continue;
      }
      // Gaps of different lengths cannot be paired. Their old items are ambiguous, unless ids show
      // that all items are distinct.
      const allHaveIds =
        oldGap.every((index) => hasId(read[index])) && newGap.every((index) => hasId(next[index]));
      if (!allHaveIds) for (const origin of oldGap) this.#possibleOrigins.add(origin);
    }
  }

  #listUnmatchedNew(): [number, JsonNode][] {
    return [...this.next.entries()].filter(([index]) => this.origins[index] === undefined);
  }

  #matchIfSimilar(index: number, origin: number | undefined): void {
    if (origin === undefined || this.origins[index] !== undefined) return;
    const relation = compareItems(this.read[origin] as JsonNode, this.next[index] as JsonNode);
    if (relation === 'same') this.#match(index, origin);
    else if (relation === 'uncertain') this.#possibleOrigins.add(origin);
  }

  #match(index: number, origin: number | undefined): void {
    if (origin !== undefined && this.#unmatchedOld.delete(origin)) this.origins[index] = origin;
  }
}

/**
 * Returns the indexes of the unmatched objects and arrays in each gap. A gap's key is the origin of
 * the matched item before it.
 */
function findGaps(
  items: readonly JsonNode[],
  originOf: (index: number) => number | undefined,
): Map<number, number[]> {
  // -1 stands for the start of the array, before any matched item.
  let previous = -1;
  const unmatched = items.flatMap((item, index) => {
    previous = originOf(index) ?? previous;
    return originOf(index) === undefined && isContainer(item) ? [{ at: index, previous }] : [];
  });
  const gaps = groupBy(unmatched, (item) => item.previous);
  return new Map(Array.from(gaps, ([origin, gap]) => [origin, gap.map(({ at: index }) => index)]));
}

function isContainer({ fields, items }: JsonNode): boolean {
  return (fields ?? items) !== undefined;
}

function hasId(item: JsonNode | undefined): boolean {
  return item?.fields?.has('id') === true;
}

function fieldTexts(item: JsonNode): string[] {
  return Array.from(childrenOf(item), ([name, { text }]) => `${JSON.stringify(name)}:${text}`);
}

/** `Map.groupBy`, which Node.js 20 lacks. */
function groupBy<T, K>(items: Iterable<T>, keyOf: (item: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>();
  for (const item of items) {
    const key = keyOf(item);
    const group = groups.get(key);
    if (group === undefined) groups.set(key, [item]);
    else group.push(item);
  }
  return groups;
}
