// Maps each part (object, array or leaf) of the values that an update writes to its *original*: the
// part that the callback had read, and from which it made the new one. The original supplies the
// stored form of unchanged fields, and the hidden fields. ../../docs/updates.md states the rules.
// They are applied in order:
//
// 1. `#trace` finds the originals, by object identity, `id`, equal content or position.
// 2. A part that is still in its original's place inherits the hidden fields (`#keep`).
// 3. A part from another place inherits them only if the original is gone from there
//    (`#keepMoves`). That makes it a move. Otherwise it is a copy.
// 4. A move or copy that overwrites a version of the same record also inherits that record's hidden
//    fields (`#mergeRelocated`).

import { isSameJson, type JsonNode } from './json-tree.js';
import { compareOrder, groupBy, matchItems, without } from './match-items.js';
import type { OriginalPart } from './original-part.js';
import type { ObjectIdentity } from './read-objects.js';

/** The new value of a key. */
export interface NewValue {
  /** The value that the callback wrote. */
  readonly next: JsonNode;
  /** The value that the callback read from this key. */
  readonly base: OriginalPart | undefined;
  /** The parts of `next` that are objects that the callback has read, or spread copies of them. */
  readonly identities: ReadonlyMap<JsonNode, ObjectIdentity>;
  /** The values that were read from this key before the update deleted it. */
  readonly deleted: ReadonlySet<OriginalPart>;
  /** The other values that were read with the same schema. `next` may be a copy of one of them. */
  readonly otherValues: readonly OriginalPart[];
}

export class PartMapping {
  /** For each written part, its original. Unchanged fields keep the original's stored form. */
  readonly originals = new Map<JsonNode, OriginalPart>();
  /**
   * For each written part, where its hidden fields come from. A copy gets none from its original.
   */
  readonly inheritsFrom = new Map<JsonNode, OriginalPart>();
  /** For a moved part, the part that it overwrites. It gets the hidden fields of that part too. */
  readonly mergedInto = new Map<JsonNode, OriginalPart>();
  /** The moves, copies and new records: objects that are not an edit of what was in their place. */
  readonly relocated = new Set<JsonNode>();
  /** The parts that are known to be objects that were read, or spread copies of them. */
  readonly identities = new Map<JsonNode, ObjectIdentity>();
  /** The originals whose hidden fields some written part has inherited. */
  readonly #kept = new Set<OriginalPart>();

  constructor(
    values: readonly NewValue[],
    /** Whether an original remains stored because its key is not among `values`. */
    private readonly staysElsewhere: (original: OriginalPart) => boolean,
  ) {
    const { identities, relocated } = this;
    for (const value of values) for (const entry of value.identities) identities.set(...entry);
    for (const { next, base, otherValues } of values) {
      // A new value with another id, or one that equals another key's value, may be a different
      // record. It inherits the old value's hidden fields only if the old value has not moved.
      const equalsOtherValue = otherValues.some(
        ({ hasHiddenFields, read }) => !hasHiddenFields && isSameJson(next, read),
      );
      if (base?.hidesData && !identities.has(next) && !isSameJson(next, base.read))
        if (!unlessOtherId(next, base) || (base.hasHiddenFields && equalsOtherValue))
          relocated.add(next);
      this.#trace(next, relocated.has(next) ? undefined : ifSameKind(next, base));
      if (!relocated.has(next)) this.#keep(next);
    }
    if (relocated.size === 0) return;
    this.#keepMoves(values);
    for (const { next, base, otherValues } of values) {
      const isKnown = identities.has(next) || otherValues.some(({ read }) => read.id === next.id);
      const old = ifSameKind(next, isKnown ? unlessOtherId(next, base) : base);
      const replaces = this.inheritsFrom.has(next) && this.#isOtherObject(next, old);
      this.#mergeRelocated(next, replaces ? undefined : old);
    }
  }

  /** Returns the hidden fields to store with a written part. */
  hiddenOf(node: JsonNode): JsonNode[] {
    const { hidden = [], stored } = this.inheritsFrom.get(node) ?? {};
    const added = this.mergedInto.get(node)?.hidden?.filter(({ step }) => !stored?.childAt(step));
    return hidden.concat(added ?? []);
  }

  /** Whether the hidden fields of `original` are still stored after the update. */
  isKept(original: OriginalPart): boolean {
    return this.#kept.has(original.earliest) || this.staysElsewhere(original);
  }

  /**
   * Call this if the callback reads back its own put. It sets `earliest` for each part of the value
   * that was read, given the tree that was `written`.
   */
  link(original: OriginalPart | undefined, written: JsonNode | undefined): void {
    if (!original || !written) return;
    original.earliest = this.inheritsFrom.get(written)?.earliest ?? original;
    for (const one of original.children)
      this.link(one, one.stored && written.childAt(one.stored.step));
  }

  /**
   * Finds the originals of `node` and its descendants. `expected` is the part that was in its
   * place.
   */
  #trace(node: JsonNode, expected: OriginalPart | undefined): void {
    // Of the objects that `node` is known to come from, prefer the one in this place, then one with
    // its id. Originals are compared by `earliest`, which is the same for all reads of a part.
    const known = this.identities.get(node)?.originals;
    const original =
      known?.find(({ earliest }) => earliest === expected?.earliest) ??
      known?.findLast(({ read }) => read.id === node.id) ??
      known?.at(-1) ??
      expected;
    if (original?.earliest !== expected?.earliest) this.relocated.add(node);
    if (original) this.originals.set(node, original);
    const items = node.items && original?.items && this.#traceItems(node.items, original.items);
    for (const child of node.children) {
      const old = items?.get(child) ?? sameField(child, original);
      this.#trace(child, this.identities.has(child) ? old : unlessOtherId(child, old));
    }
  }

  /**
   * Finds the originals of an array's items among the `old` items of that array. Each original is
   * used once, and stronger evidence comes first: the object itself, a spread copy with the same
   * id, equal content or id, and finally the position.
   */
  #traceItems(
    items: readonly JsonNode[],
    old: readonly OriginalPart[],
  ): Map<JsonNode, OriginalPart> {
    const originals = new Map<JsonNode, OriginalPart>();
    const unmatched = new Map(old.map((original) => [original.earliest, original]));
    // Matches items that are objects that were read, or tracked spread copies of such objects.
    const matchRecognized = (
      accepts: (original: OriginalPart, item: JsonNode) => boolean,
    ): void => {
      for (const item of without(items, originals.keys())) {
        const known = this.identities.get(item)?.originals;
        const found = known?.find((one) => unmatched.has(one.earliest) && accepts(one, item));
        if (found) originals.set(item, unmatched.get(found.earliest) as OriginalPart);
      }
      for (const { earliest } of originals.values()) unmatched.delete(earliest);
    };
    matchRecognized((_, item) => this.identities.get(item)?.isSpreadCopy === false);
    if (originals.size === items.length) return originals;
    matchRecognized(({ read }, item) => read.id === item.id);
    // Only items with hidden fields are *tracked*: marked so that their spread copies are
    // recognized. A spread copy of an untracked item looks like a new object, and may have been
    // given the id of a tracked item. If such copies are possible, match all tracked copies first.
    if ([...unmatched.values()].some(({ hasHiddenFields }) => !hasHiddenFields))
      matchRecognized(() => true);
    const unknown = items.filter((item) => !this.identities.has(item));
    for (const [item, original] of matchOriginals(unknown, [...unmatched.values()])) {
      originals.set(item, original);
      unmatched.delete(original.earliest);
    }
    matchRecognized(() => true);
    this.#matchByPosition(without(unknown, originals.keys()), [...unmatched.values()], originals);
    return originals;
  }

  /**
   * If the `added` items have exactly the positions of the `removed` items, they are probably
   * edited copies. They keep the stored form of unchanged fields, but get no hidden fields.
   */
  #matchByPosition(
    added: readonly JsonNode[],
    removed: readonly OriginalPart[],
    originals: Map<JsonNode, OriginalPart>,
  ): void {
    const before = removed.map(({ read }) => read);
    if (added.some(({ step }, index) => step !== before[index]?.step)) return;
    if (compareOrder(added, before) !== 'same') return;
    for (const [index, item] of added.entries()) {
      const original = unlessOtherId(item, ifSameKind(item, removed[index]));
      if (!original || original.isOpaque || original.hasHiddenFields) continue;
      originals.set(item, original);
      if (original.isLossy) this.relocated.add(item);
    }
  }

  /** Lets `node`, and its descendants that are in their places, inherit from their originals. */
  #keep(node: JsonNode): void {
    const original = this.originals.get(node);
    if (original === undefined) return;
    this.inheritsFrom.set(node, original);
    this.#kept.add(original.earliest);
    for (const child of node.children) if (!this.relocated.has(child)) this.#keep(child);
  }

  /**
   * Lets an object from another place inherit from its original, if that is stored nowhere else.
   */
  #keepMoves(values: readonly NewValue[]): void {
    const places = values.flatMap(({ identities, deleted, base }) =>
      Array.from(identities.keys(), (node) => ({ node, deleted, base })),
    );
    const byOriginal = groupBy(
      places,
      ({ node }) => (this.originals.get(node) as OriginalPart).earliest,
    );
    const moved = [...byOriginal].filter(([original]) => !this.isKept(original));
    // Outer objects come first, because an object that stays in its moved parent has not moved.
    moved.sort(([a], [b]) => a.read.path.length - b.read.path.length);
    for (const [original, targets] of moved) {
      if (this.isKept(original) || targets.some(({ deleted }) => deleted.has(original.root)))
        continue;
      // An object may be written to several places. If one of them has the original's key and field
      // names, only its parent was copied, and that place alone gets the hidden fields.
      const inOldPlace = targets.filter(
        ({ node, base }) =>
          base?.earliest === original.root && fieldPathOf(node) === fieldPathOf(original.read),
      );
      for (const { node } of inOldPlace.length > 0 ? inOldPlace : targets) this.#keep(node);
    }
  }

  /** Whether `node` is itself an object from another place, and not a version of `old`. */
  #isOtherObject(node: JsonNode, old: OriginalPart | undefined): boolean {
    if (!node.fields || !this.relocated.has(node)) return false;
    return this.identities.get(node)?.isSpreadCopy === false && !isVersionOf(node, old);
  }

  /**
   * Lets moves and copies inherit from the `old` parts that they overwrite, unless those have
   * moved.
   */
  #mergeRelocated(node: JsonNode, old: OriginalPart | undefined): void {
    if (old && !this.isKept(old)) {
      (this.inheritsFrom.has(node) ? this.mergedInto : this.inheritsFrom).set(node, old);
      this.#kept.add(old.earliest);
      const own = this.originals.get(node);
      if (!own || (old.isOpaque && !isSameJson(node, own.read))) this.originals.set(node, old);
    }
    const original = this.mergedInto.get(node) ?? this.inheritsFrom.get(node);
    // An item that already inherits from its original is matched again only if it has an id. Equal
    // content does not make it a version of another item.
    const needsMatch = (item: JsonNode) =>
      !this.inheritsFrom.has(item) ||
      (item.id !== undefined && (this.relocated.has(item) || this.mergedInto.has(node)));
    const unmatched = original?.items?.filter((one) => !this.isKept(one));
    const items = node.items && matchOriginals(node.items.filter(needsMatch), unmatched);
    for (const child of node.children) {
      const field = unlessOtherId(child, sameField(child, original));
      const replaces = this.#isOtherObject(child, field);
      this.#mergeRelocated(child, items?.get(child) ?? (replaces ? undefined : field));
    }
  }
}

/** Items that read the same are interchangeable only if they are also stored the same. */
const variantOf = ({ stored, isLossy }: OriginalPart) => isLossy && stored?.content;

function matchOriginals(
  items: JsonNode[],
  originals: OriginalPart[] = [],
): Map<JsonNode, OriginalPart> {
  return matchItems(items, originals, ({ read }) => read, variantOf);
}

/** Returns a node's path without array indexes. */
function fieldPathOf({ path }: JsonNode): string {
  return JSON.stringify(path.filter((step) => typeof step === 'string'));
}

/** Returns the field of `parent` that has the name and the kind of `node`. */
export function sameField(
  node: JsonNode,
  parent: OriginalPart | undefined,
): OriginalPart | undefined {
  return ifSameKind(node, parent?.fields?.get(node.step as string));
}

/** Whether `node` has the `id` of `original`, or is equal to it. */
export function isVersionOf(node: JsonNode, original: OriginalPart | undefined): boolean {
  return node.id === undefined ? isSameJson(node, original?.read) : node.id === original?.read.id;
}

function ifSameKind(node: JsonNode, original: OriginalPart | undefined): OriginalPart | undefined {
  return original?.read.kind === node.kind ? original : undefined;
}

/** Returns `original`, or undefined if it and the node both have an `id`, and the ids differ. */
export function unlessOtherId(
  { id }: JsonNode,
  original: OriginalPart | undefined,
): OriginalPart | undefined {
  return id === undefined || (original?.read.id ?? id) === id ? original : undefined;
}
