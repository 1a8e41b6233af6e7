// Decides where each part of the values that an update writes has come from.

import { isSameJson, type JsonNode } from './json-tree.js';
import { groupBy, matchItems, without } from './match-items.js';
import type { Origin } from './origin.js';
import type { ObjectIdentity } from './read-objects.js';

/** The new value of a key. */
export interface NewValue {
  readonly next: JsonNode;
  /** The value that it is merged with. */
  readonly base: Origin | undefined;
  readonly identities: ReadonlyMap<JsonNode, ObjectIdentity>;
  /** The values that were read from this key before the update deleted it. */
  readonly deleted: ReadonlySet<Origin>;
}

export class Lineage {
  /** For each part, the origin whose stored form its unchanged fields keep. */
  readonly origins = new Map<JsonNode, Origin>();
  /** For each part, the origin whose hidden fields it gets. A copy does not get its own origin's. */
  readonly inherited = new Map<JsonNode, Origin>();
  /** For a moved part, the one in its new place that it updates, and whose hidden fields it gets too. */
  readonly updated = new Map<JsonNode, Origin>();
  /** The objects that do not continue the one in their place: moves, copies and new records. */
  readonly relocated = new Set<JsonNode>();
  readonly #kept = new Set<Origin>();

  constructor(
    values: readonly NewValue[],
    /** Whether a part stays stored, whatever `values` contain. */
    private readonly staysElsewhere: (origin: Origin) => boolean,
  ) {
    for (const { next, base, identities } of values) {
      // A new record with another id is merged only if the old one turns out not to have moved.
      if (base?.hidesData && !identities.has(next) && !unlessOtherId(next, base))
        this.relocated.add(next);
      this.#trace(next, this.relocated.has(next) ? undefined : ifSameKind(next, base), identities);
      if (!this.relocated.has(next)) this.#keep(next);
    }
    if (this.relocated.size === 0) return;
    this.#keepMoves(values);
    for (const { next, base, identities } of values) {
      const old = ifSameKind(next, identities.has(next) ? unlessOtherId(next, base) : base);
      const replaces = this.inherited.has(next) && this.#isOtherObject(next, old, identities);
      this.#mergeRelocated(next, replaces ? undefined : old, identities);
    }
  }

  /** Whether the hidden fields of `origin` are still stored after the update. */
  isKept(origin: Origin): boolean {
    return this.#kept.has(origin.first) || this.staysElsewhere(origin);
  }

  #trace(node: JsonNode, expected: Origin | undefined, identities: NewValue['identities']): void {
    const known = identities.get(node)?.origins;
    const origin =
      known?.find(({ first }) => first === expected?.first) ??
      known?.findLast(({ read }) => read.id === node.id) ??
      known?.at(-1) ??
      expected;
    if (origin?.first !== expected?.first) this.relocated.add(node);
    if (origin) this.origins.set(node, origin);
    const items = node.items && origin && traceItems(node.items, origin, identities);
    for (const child of node.children) {
      const old = items?.get(child) ?? sameField(child, origin);
      this.#trace(child, identities.has(child) ? old : unlessOtherId(child, old), identities);
    }
  }

  #keep(node: JsonNode): void {
    const origin = this.origins.get(node);
    if (origin === undefined) return;
    this.inherited.set(node, origin);
    this.#kept.add(origin.first);
    for (const child of node.children) if (!this.relocated.has(child)) this.#keep(child);
  }

  #keepMoves(values: readonly NewValue[]): void {
    const places = values.flatMap(({ identities, deleted }) =>
      Array.from(identities.keys(), (node) => ({ node, deleted })),
    );
    const byOrigin = groupBy(places, ({ node }) => (this.origins.get(node) as Origin).first);
    // Outer objects come first, because an object that stays in its moved parent has not moved.
    for (const [origin, targets] of [...byOrigin].toSorted(([a], [b]) => a.depth - b.depth)) {
      if (this.isKept(origin) || targets.some(({ deleted }) => deleted.has(origin.root))) continue;
      for (const { node } of targets) this.#keep(node);
    }
  }

  /** Whether `node` is itself an object from another place, and not a version of `old`. */
  #isOtherObject(
    node: JsonNode,
    old: Origin | undefined,
    identities: NewValue['identities'],
  ): boolean {
    if (!node.fields || !this.relocated.has(node)) return false;
    return identities.get(node)?.isSpreadCopy === false && !isVersionOf(node, old);
  }

  /** Merges moves and copies with the parts that they update, unless those have moved away. */
  #mergeRelocated(
    node: JsonNode,
    old: Origin | undefined,
    identities: NewValue['identities'],
  ): void {
    if (old && !this.isKept(old)) {
      (this.inherited.has(node) ? this.updated : this.inherited).set(node, old);
      this.#kept.add(old.first);
      const own = this.origins.get(node);
      if (!own || (old.isOpaque && !isSameJson(node, own.read))) this.origins.set(node, old);
    }
    const origin = this.updated.get(node) ?? this.inherited.get(node);
    const items = matchOrigins(
      // Equality does not make a moved item a version of another.
      node.items?.filter(
        (item) =>
          !this.inherited.has(item) ||
          (item.id !== undefined && (this.relocated.has(item) || this.updated.has(node))),
      ) ?? [],
      origin?.items?.filter((item) => !this.isKept(item)) ?? [],
    );
    for (const child of node.children) {
      const field = unlessOtherId(child, sameField(child, origin));
      const isOtherObject = this.#isOtherObject(child, field, identities);
      this.#mergeRelocated(
        child,
        items.get(child) ?? (isOtherObject ? undefined : field),
        identities,
      );
    }
  }
}

/** Finds the origins of items within their own array. Stronger evidence claims an origin first. */
function traceItems(
  items: readonly JsonNode[],
  array: Origin,
  identities: NewValue['identities'],
): Map<JsonNode, Origin> {
  const origins = new Map<JsonNode, Origin>();
  const free = new Map(Array.from(array.children, (origin) => [origin.first, origin]));
  const claim = (accepts: (origin: Origin, item: JsonNode) => boolean): void => {
    if (origins.size === items.length) return;
    for (const { first } of origins.values()) free.delete(first);
    for (const item of without(items, origins.keys())) {
      const known = identities
        .get(item)
        ?.origins.find((one) => free.has(one.first) && accepts(one, item));
      if (known) origins.set(item, free.get(known.first) as Origin);
    }
  };
  claim((_, item) => identities.get(item)?.isSpreadCopy === false);
  claim(({ read }, item) => read.id === item.id);
  const unknown = items.filter((item) => !identities.has(item));
  for (const [item, origin] of matchOrigins(unknown, without(array.children, origins.values())))
    origins.set(item, origin);
  claim(() => true);
  return origins;
}

function matchOrigins(items: JsonNode[], origins: Origin[]): Map<JsonNode, Origin> {
  return matchItems(
    items,
    origins,
    ({ read }) => read,
    ({ stored, isLossy }) => isLossy && stored?.content,
  );
}

/** Returns the field of `parent` that has the name and the kind of `node`. */
export function sameField(node: JsonNode, parent: Origin | undefined): Origin | undefined {
  return ifSameKind(node, parent?.fields?.get(node.step as string));
}

/** Whether `node` has the `id` of `origin`, or is equal to it. */
export function isVersionOf(node: JsonNode, origin: Origin | undefined): boolean {
  return node.id === undefined ? isSameJson(node, origin?.read) : node.id === origin?.read.id;
}

function ifSameKind(node: JsonNode, origin: Origin | undefined): Origin | undefined {
  return origin?.read.kind === node.kind ? origin : undefined;
}

function unlessOtherId({ id }: JsonNode, origin: Origin | undefined): Origin | undefined {
  return id === undefined || (origin?.read.id ?? id) === id ? origin : undefined;
}
