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
  /** The objects that were read in another place, and so are moves or copies. */
  readonly relocated = new Set<JsonNode>();
  readonly #kept = new Set<Origin>();

  constructor(
    values: readonly NewValue[],
    /** Whether a part stays stored, whatever `values` contain. */
    private readonly staysElsewhere: (origin: Origin) => boolean,
  ) {
    for (const { next, base, identities } of values) {
      this.#trace(next, ifSameKind(next, base), identities);
      if (!this.relocated.has(next)) this.#keep(next);
    }
    if (this.relocated.size === 0) return;
    this.#keepMoves(values);
    for (const { next, base } of values) this.#mergeCopies(next, ifSameKind(next, base));
  }

  /** Whether the hidden fields of `origin` are still stored after the update. */
  isKept(origin: Origin): boolean {
    return this.#kept.has(origin) || this.staysElsewhere(origin);
  }

  #trace(node: JsonNode, expected: Origin | undefined, identities: NewValue['identities']): void {
    const known = identities.get(node)?.origins;
    const origin = known?.find((one) => one === expected) ?? known?.[0] ?? expected;
    if (origin !== expected) this.relocated.add(node);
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
    this.#inherit(node, origin);
    for (const child of node.children) if (!this.relocated.has(child)) this.#keep(child);
  }

  #inherit(node: JsonNode, origin: Origin): void {
    this.inherited.set(node, origin);
    this.#kept.add(origin);
  }

  #keepMoves(values: readonly NewValue[]): void {
    const places = values.flatMap(({ identities, deleted }) =>
      Array.from(identities.keys(), (node) => ({ node, deleted })),
    );
    const byOrigin = groupBy(places, ({ node }) => this.origins.get(node) as Origin);
    // Outer objects come first, because an object that stays in its moved parent has not moved.
    for (const [origin, targets] of [...byOrigin].toSorted(([a], [b]) => a.depth - b.depth)) {
      if (this.isKept(origin) || targets.some(({ deleted }) => deleted.has(origin.root))) continue;
      for (const { node } of targets) this.#keep(node);
    }
  }

  /** Lets a copy keep the hidden fields of the value that it updates, such as an earlier copy. */
  #mergeCopies(node: JsonNode, old: Origin | undefined): void {
    if (old && !this.inherited.has(node) && !this.isKept(old)) this.#inherit(node, old);
    const origin = this.inherited.get(node);
    const items = matchOrigins(
      node.items?.filter((item) => !this.inherited.has(item)) ?? [],
      origin?.items?.filter((item) => !this.isKept(item)) ?? [],
    );
    for (const child of node.children) {
      const field = unlessOtherId(child, sameField(child, origin));
      const isOtherObject = child.fields && this.relocated.has(child) && !isVersionOf(child, field);
      this.#mergeCopies(child, items.get(child) ?? (isOtherObject ? undefined : field));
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
  const claim = (accepts: (origin: Origin, item: JsonNode) => boolean): void => {
    const taken = new Set(origins.values());
    for (const item of without(items, origins.keys())) {
      const origin = identities
        .get(item)
        ?.origins.find((one) => one.parent === array && !taken.has(one) && accepts(one, item));
      if (origin) origins.set(item, origin);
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
