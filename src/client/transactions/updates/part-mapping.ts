// Decides where each part of the values that an update writes has come from.

import { isSameJson, type JsonNode } from './json-tree.js';
import { compareOrder, groupBy, matchItems, without } from './match-items.js';
import type { Origin } from './original-part.js';
import type { ObjectIdentity } from './read-objects.js';

/** The new value of a key. */
export interface NewValue {
  readonly next: JsonNode;
  /** The value that it is merged with. */
  readonly base: Origin | undefined;
  readonly identities: ReadonlyMap<JsonNode, ObjectIdentity>;
  /** The values that were read from this key before the update deleted it. */
  readonly deleted: ReadonlySet<Origin>;
  /** The other values that were read with its schema. It may be a copy of one. */
  readonly peers: readonly Origin[];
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
  /** The parts that are known to be objects that were read, or spread copies of them. */
  readonly identities = new Map<JsonNode, ObjectIdentity>();
  readonly #kept = new Set<Origin>();

  constructor(
    values: readonly NewValue[],
    /** Whether a part stays stored, whatever `values` contain. */
    private readonly staysElsewhere: (origin: Origin) => boolean,
  ) {
    const { identities, relocated } = this;
    for (const value of values) for (const entry of value.identities) identities.set(...entry);
    for (const { next, base, peers } of values) {
      // What may be another record is merged only if the old one turns out not to have moved.
      const isPeer = peers.some(({ isMarked, read }) => !isMarked && isSameJson(next, read));
      if (base?.hidesData && !identities.has(next) && !isSameJson(next, base.read))
        if (!unlessOtherId(next, base) || (base.isMarked && isPeer)) relocated.add(next);
      this.#trace(next, relocated.has(next) ? undefined : ifSameKind(next, base));
      if (!relocated.has(next)) this.#keep(next);
    }
    if (relocated.size === 0) return;
    this.#keepMoves(values);
    for (const { next, base, peers } of values) {
      const isKnown = identities.has(next) || peers.some(({ read }) => read.id === next.id);
      const old = ifSameKind(next, isKnown ? unlessOtherId(next, base) : base);
      const replaces = this.inherited.has(next) && this.#isOtherObject(next, old);
      this.#mergeRelocated(next, replaces ? undefined : old);
    }
  }

  hiddenOf(node: JsonNode): JsonNode[] {
    const { hidden = [], stored } = this.inherited.get(node) ?? {};
    const added = this.updated.get(node)?.hidden?.filter(({ step }) => !stored?.childAt(step));
    return hidden.concat(added ?? []);
  }

  /** Whether the hidden fields of `origin` are still stored after the update. */
  isKept(origin: Origin): boolean {
    return this.#kept.has(origin.first) || this.staysElsewhere(origin);
  }

  /** Links each part of a value that was read back to the origin from which `written` inherited. */
  link(origin: Origin | undefined, written: JsonNode | undefined): void {
    if (!origin || !written) return;
    origin.first = this.inherited.get(written)?.first ?? origin;
    for (const one of origin.children)
      this.link(one, one.stored && written.childAt(one.stored.step));
  }

  #trace(node: JsonNode, expected: Origin | undefined): void {
    const known = this.identities.get(node)?.origins;
    const origin =
      known?.find(({ first }) => first === expected?.first) ??
      known?.findLast(({ read }) => read.id === node.id) ??
      known?.at(-1) ??
      expected;
    if (origin?.first !== expected?.first) this.relocated.add(node);
    if (origin) this.origins.set(node, origin);
    const items = node.items && origin?.items && this.#traceItems(node.items, origin.items);
    for (const child of node.children) {
      const old = items?.get(child) ?? sameField(child, origin);
      this.#trace(child, this.identities.has(child) ? old : unlessOtherId(child, old));
    }
  }

  /** Finds the origins of items within their own array. Stronger evidence claims an origin first. */
  #traceItems(items: readonly JsonNode[], old: readonly Origin[]): Map<JsonNode, Origin> {
    const origins = new Map<JsonNode, Origin>();
    const free = new Map(old.map((origin) => [origin.first, origin]));
    const claim = (accepts: (origin: Origin, item: JsonNode) => boolean): void => {
      for (const item of without(items, origins.keys())) {
        const known = this.identities.get(item)?.origins;
        const found = known?.find((one) => free.has(one.first) && accepts(one, item));
        if (found) origins.set(item, free.get(found.first) as Origin);
      }
      for (const { first } of origins.values()) free.delete(first);
    };
    claim((_, item) => this.identities.get(item)?.isSpreadCopy === false);
    if (origins.size === items.length) return origins;
    claim(({ read }, item) => read.id === item.id);
    // The id of a marked item may have passed to a spread copy of an unmarked one.
    if ([...free.values()].some(({ isMarked }) => !isMarked)) claim(() => true);
    const unknown = items.filter((item) => !this.identities.has(item));
    for (const [item, origin] of matchOrigins(unknown, [...free.values()])) {
      origins.set(item, origin);
      free.delete(origin.first);
    }
    claim(() => true);
    // Items that were replaced in their positions count as copies, and so get no hidden fields.
    const [added, removed] = [without(unknown, origins.keys()), [...free.values()]];
    const before = removed.map(({ read }) => read);
    if (added.some(({ step }, index) => step !== before[index]?.step)) return origins;
    if (compareOrder(added, before) !== 'same') return origins;
    for (const [index, item] of added.entries()) {
      const origin = unlessOtherId(item, ifSameKind(item, removed[index]));
      if (!origin || origin.isOpaque || origin.isMarked) continue;
      origins.set(item, origin);
      if (origin.isLossy) this.relocated.add(item);
    }
    return origins;
  }

  #keep(node: JsonNode): void {
    const origin = this.origins.get(node);
    if (origin === undefined) return;
    this.inherited.set(node, origin);
    this.#kept.add(origin.first);
    for (const child of node.children) if (!this.relocated.has(child)) this.#keep(child);
  }

  #keepMoves(values: readonly NewValue[]): void {
    const places = values.flatMap(({ identities, deleted, base }) =>
      Array.from(identities.keys(), (node) => ({ node, deleted, base })),
    );
    const byOrigin = groupBy(places, ({ node }) => (this.origins.get(node) as Origin).first);
    const moved = [...byOrigin].filter(([origin]) => !this.isKept(origin));
    // Outer objects come first, because an object that stays in its moved parent has not moved.
    moved.sort(([a], [b]) => a.read.path.length - b.read.path.length);
    for (const [origin, targets] of moved) {
      if (this.isKept(origin) || targets.some(({ deleted }) => deleted.has(origin.root))) continue;
      // Nor has one that stays under the same key and field names, in a copy of its parent.
      const home = targets.filter(
        ({ node, base }) => base?.first === origin.root && namesOf(node) === namesOf(origin.read),
      );
      for (const { node } of home.length > 0 ? home : targets) this.#keep(node);
    }
  }

  /** Whether `node` is itself an object from another place, and not a version of `old`. */
  #isOtherObject(node: JsonNode, old: Origin | undefined): boolean {
    if (!node.fields || !this.relocated.has(node)) return false;
    return this.identities.get(node)?.isSpreadCopy === false && !isVersionOf(node, old);
  }

  /** Merges moves and copies with the parts that they update, unless those have moved away. */
  #mergeRelocated(node: JsonNode, old: Origin | undefined): void {
    if (old && !this.isKept(old)) {
      (this.inherited.has(node) ? this.updated : this.inherited).set(node, old);
      this.#kept.add(old.first);
      const own = this.origins.get(node);
      if (!own || (old.isOpaque && !isSameJson(node, own.read))) this.origins.set(node, old);
    }
    const origin = this.updated.get(node) ?? this.inherited.get(node);
    // Equality does not make a moved item a version of another.
    const isOpen = (item: JsonNode) =>
      !this.inherited.has(item) ||
      (item.id !== undefined && (this.relocated.has(item) || this.updated.has(node)));
    const free = origin?.items?.filter((one) => !this.isKept(one));
    const items = node.items && matchOrigins(node.items.filter(isOpen), free);
    for (const child of node.children) {
      const field = unlessOtherId(child, sameField(child, origin));
      const replaces = this.#isOtherObject(child, field);
      this.#mergeRelocated(child, items?.get(child) ?? (replaces ? undefined : field));
    }
  }
}

const variantOf = ({ stored, isLossy }: Origin) => isLossy && stored?.content;

function matchOrigins(items: JsonNode[], origins: Origin[] = []): Map<JsonNode, Origin> {
  return matchItems(items, origins, ({ read }) => read, variantOf);
}

function namesOf({ path }: JsonNode): string {
  return JSON.stringify(path.filter((step) => typeof step === 'string'));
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

export function unlessOtherId({ id }: JsonNode, origin: Origin | undefined): Origin | undefined {
  return id === undefined || (origin?.read.id ?? id) === id ? origin : undefined;
}
