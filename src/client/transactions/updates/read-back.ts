// Compares a callback's result with what the next get would read.

import { formatField, isSameJson, type JsonNode } from './json-tree.js';
import type { Lineage } from './lineage.js';
import { matchItems, without } from './match-items.js';
import type { Origin } from './origin.js';

export interface Misread {
  /** A part of the callback's result, or of the decoded value if the result lacks it. */
  readonly node: JsonNode;
  /** What the callback did with the part. It has neither read nor written an `unseen` one. */
  readonly kind: 'untouched' | 'copied' | 'changed' | 'unseen';
}

/**
 * An untouched part must read as the callback returned it. A part that it has changed or relocated
 * may also read as it would after a `put`.
 */
export class ReadBack {
  /** The converted fields of removed objects. A new object with such a field may be a copy. */
  readonly #removedFields: ReadonlySet<string>;
  #misreads: Misread[] = [];
  #allowsConversion = true;

  constructor(
    private readonly next: JsonNode,
    /** What a get would read after a `put` of `next`. Undefined if the schema rejects that. */
    private readonly afterPut: JsonNode | undefined,
    private readonly lineage: Lineage,
    base: Origin | undefined,
  ) {
    const removed = base
      ?.listLossy()
      .filter((origin) => !lineage.isKept(origin) && origin.isConverted);
    this.#removedFields = new Set(removed?.map(({ read }) => describeField(read)));
  }

  /** Without `allowsConversion`, even a changed part must read as it was returned, or not at all. */
  findMisreads(decoded: JsonNode, allowsConversion: boolean): Misread[] {
    this.#misreads = [];
    this.#allowsConversion = allowsConversion;
    this.#compare(this.next, decoded, this.afterPut, false);
    return this.#misreads;
  }

  #compare(node: JsonNode, decoded?: JsonNode, put?: JsonNode, isInRelocated = false): void {
    if (isSameJson(node, decoded)) return;
    const origin = this.lineage.origins.get(node);
    const isRelocated = isInRelocated || this.lineage.relocated.has(node);
    if (node.fields && decoded?.fields) {
      for (const [name, field] of node.fields)
        this.#compare(field, decoded.fields.get(name), put?.fields?.get(name), isRelocated);
      for (const [name, field] of decoded.fields)
        if (!node.fields.has(name))
          this.#checkExtra(field, origin?.fields?.get(name), put?.fields?.get(name));
      return;
    }
    const isUntouched = isSameJson(node, origin?.read);
    // The schema may sort or filter an array that has changed.
    const pairs = alignItems(node, decoded, !isUntouched || isRelocated);
    if (pairs) {
      for (const [item, partner] of pairs)
        this.#compare(item, partner, put?.items?.[partner.step as number], isRelocated);
      return;
    }
    const isLikePut = isSameJson(decoded, put) && (this.#allowsConversion || !decoded);
    if (isUntouched) {
      if (!isRelocated || !isLikePut) this.#misreads.push({ node, kind: 'untouched' });
    } else if (!origin && decoded && this.#removedFields.has(describeField(node))) {
      this.#misreads.push({ node, kind: 'copied' });
    } else if (this.afterPut ? !isLikePut : this.#isIgnored(node, decoded)) {
      this.#misreads.push({ node, kind: 'changed' });
    }
  }

  /** Checks a decoded field that the callback's result lacks. The schema may supply a default. */
  #checkExtra(decoded: JsonNode, old: Origin | undefined, put: JsonNode | undefined): void {
    if (this.afterPut ? !put : !old?.stored && isSameJson(decoded, old?.read))
      this.#misreads.push({ node: decoded, kind: old ? 'changed' : 'unseen' });
  }

  /** Whether a field that was not stored under its own name still reads as before its change. */
  #isIgnored({ parent, step }: JsonNode, decoded: JsonNode | undefined): boolean {
    const fields = parent && this.lineage.origins.get(parent)?.fields;
    const old = fields?.get(step as string);
    return fields !== undefined && !old?.stored && isSameJson(decoded, old?.read);
  }
}

/** Pairs the items of two arrays. Returns undefined if a decoded item has no partner. */
function alignItems(
  { items }: JsonNode,
  decoded: JsonNode | undefined,
  mayBeRearranged: boolean,
): (readonly [JsonNode, JsonNode])[] | undefined {
  const partners = decoded?.items;
  if (!items || !partners) return undefined;
  const differing = items.filter((item, index) => !isSameJson(item, partners[index]));
  const candidates = partners.filter((partner, index) => !isSameJson(items[index], partner));
  const matches = matchItems(mayBeRearranged ? differing : [], candidates, (node) => node);
  const [left, right] = [without(differing, matches.keys()), without(candidates, matches.values())];
  if (mayBeRearranged && right.length === 0) return [...matches];
  if (left.length !== right.length) return undefined;
  return [...matches, ...left.map((item, index) => [item, right[index] as JsonNode] as const)];
}

function describeField({ step, content }: JsonNode): string {
  return typeof step === 'string' ? formatField(step, content) : content;
}
