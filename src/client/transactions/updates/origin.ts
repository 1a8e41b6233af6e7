// Pairs each part of a decoded value with its stored form.

import { compareOrder } from './item-order.js';
import { isSameJson, normalize, type JsonNode } from './json-tree.js';
import { matchItems, without } from './match-items.js';

export class Origin {
  readonly root: Origin;
  readonly depth: number;
  /** This part, or the one that it continues if the callback has read back its own put. */
  first: Origin = this;
  readonly fields: Map<string, Origin> | undefined;
  readonly items: Origin[] | undefined;
  /** Set if the schema has sorted or filtered this array: the stored items that no item has. */
  readonly unpaired: readonly JsonNode[] | undefined;
  /** Whether the items are paired by position, without a field that confirms their order. */
  readonly #hasAssumedOrder: boolean = false;
  /** The stored parts that the callback does not see, except for those of the children. */
  readonly hidden: readonly JsonNode[] | undefined;
  /** Whether this part or a descendant has `hidden` parts. */
  readonly hidesData: boolean;
  /** Whether `read` lacks more of `stored` than whitespace, escapes and the order of fields. */
  readonly losesData: boolean;
  /** Whether this part loses data, or has gained some, such as a default. */
  readonly isLossy: boolean;

  constructor(
    /** The part as the callback received it. */
    readonly read: JsonNode,
    /** Undefined for a part that the schema has produced, such as a default. */
    readonly stored: JsonNode | undefined,
    readonly parent?: Origin,
  ) {
    this.root = parent?.root ?? this;
    this.depth = parent ? parent.depth + 1 : 0;
    const { fields, items } = read;
    if (fields) {
      this.fields = new Map();
      for (const [name, field] of fields)
        this.fields.set(name, new Origin(field, stored?.fields?.get(name), this));
      if (stored?.fields)
        this.hidden = [...stored.children].filter(({ step }) => !fields.has(step as string));
    } else if (items) {
      let partners: readonly (JsonNode | undefined)[] = stored?.items ?? [];
      const order = stored?.items && compareOrder(items, stored.items);
      if (stored?.items && order === 'changed') {
        const matches = matchItems(items, stored.items, normalize, ({ content }) => content);
        partners = items.map((item) => matches.get(item));
        this.unpaired = without(stored.items, partners);
        this.hidden = findUnseen(this.unpaired, read, stored.items.length > items.length);
      }
      this.#hasAssumedOrder = order === 'unknown';
      this.items = items.map((item, index) => new Origin(item, partners[index], this));
    }
    this.hidesData = Boolean(this.hidden?.length);
    this.isLossy = this.isOpaque ? !isSameLeaf(read, stored) : this.hidesData || !!this.unpaired;
    this.losesData = this.isLossy && stored !== undefined;
    for (const child of this.children) {
      this.losesData ||= child.losesData;
      this.hidesData ||= child.hidesData;
      this.isLossy ||= child.isLossy;
    }
  }

  get children(): Iterable<Origin> {
    return this.fields?.values() ?? this.items ?? [];
  }

  /** The enclosing arrays in which an item may have been paired with another's hidden fields. */
  get uncertainArrays(): Origin[] {
    const arrays: Origin[] = [];
    for (let parent = this.parent; parent; parent = parent.parent)
      if (parent.#hasAssumedOrder && parent.hidesData) arrays.push(parent);
    return arrays;
  }

  /** Whether the stored form can be kept only as a whole, because it has no matching children. */
  get isOpaque(): boolean {
    return this.read.kind === 'leaf' || this.read.kind !== this.stored?.kind;
  }

  /** Whether the schema, as opposed to `JSON.parse`, has changed this opaque part. */
  get isConverted(): boolean {
    const { read, stored } = this;
    return this.isLossy && this.isOpaque && !!stored && !isSameJson(read, normalize(stored));
  }

  /** Returns the integers in this part whose digits JavaScript has changed, as they were read. */
  listRounded(): string[] {
    return this.listLossy().flatMap((part) => (part.#isRounded() ? [part.read.text] : []));
  }

  #isRounded(): boolean {
    const digits = this.stored?.text ?? '';
    if (!/^-?\d{16,}$/.test(digits) || this.isConverted) return false;
    return this.read.text.replaceAll(/\.|e.*/g, '').padEnd(digits.length, '0') !== digits;
  }

  /** Returns the lossy parts among this one and its descendants. */
  listLossy(): Origin[] {
    const lossy: Origin[] = this.isLossy ? [this] : [];
    for (const { children } of lossy) for (const one of children) if (one.isLossy) lossy.push(one);
    return lossy;
  }
}

function isSameLeaf(read: JsonNode, stored: JsonNode | undefined): boolean {
  if (stored === undefined) return false;
  return (
    read.text === stored.text ||
    (stored.text.startsWith('"') && read.text === normalize(stored).text)
  );
}

/** Returns the stored items, or the fields in them, that appear nowhere in the decoded array. */
function findUnseen(stored: readonly JsonNode[], read: JsonNode, isFiltered: boolean): JsonNode[] {
  if (isFiltered) {
    const contents = new Set(Array.from(read.children, ({ content }) => content));
    return stored.filter((item) => !contents.has(normalize(item).content));
  }
  const steps = new Set(read.flatten().map(({ step }) => step));
  return stored.flatMap((item) => item.flatten()).filter(({ step }) => !steps.has(step));
}
