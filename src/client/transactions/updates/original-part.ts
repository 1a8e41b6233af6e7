// Pairs each part of a decoded value with its stored form.

import { isSameJson, normalize, type JsonNode } from './json-tree.js';
import { compareOrder, matchItems, without } from './match-items.js';

export class Origin {
  readonly root: Origin;
  /** This part, or the one that it continues if the callback has read back its own put. */
  first: Origin = this;
  readonly fields: Map<string, Origin> | undefined;
  readonly items: Origin[] | undefined;
  /** Set if the schema has sorted or filtered this array: the stored items that no item has. */
  readonly unpaired: readonly JsonNode[] | undefined;
  /** Whether the items are paired by position, without a field that confirms their order. */
  readonly hasAssumedOrder: boolean = false;
  /** The stored parts that the callback does not see, except for those of the children. */
  readonly hidden: readonly JsonNode[] | undefined;
  /** Whether this part or a descendant has `hidden` parts. */
  readonly hidesData: boolean;
  /** Whether `read` and `stored` differ in more than whitespace, escapes and the order of fields. */
  readonly isLossy: boolean;

  constructor(
    /** The part as the callback received it. */
    readonly read: JsonNode,
    /** Undefined for a part that the schema has produced, such as a default. */
    readonly stored: JsonNode | undefined,
    parent?: Origin,
  ) {
    this.root = parent?.root ?? this;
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
      this.hasAssumedOrder = order === 'unknown';
      this.items = items.map((item, index) => new Origin(item, partners[index], this));
    }
    this.hidesData = Boolean(this.hidden?.length);
    this.isLossy = this.isOpaque ? !isSameLeaf(read, stored) : this.hidesData || !!this.unpaired;
    for (const child of this.children) {
      this.hidesData ||= child.hidesData;
      this.isLossy ||= child.isLossy;
    }
  }

  get children(): Iterable<Origin> {
    return this.fields?.values() ?? this.items ?? [];
  }

  /** Whether this is an object with hidden fields of its own. Only such an object gets a mark. */
  get isMarked(): boolean {
    return !!this.fields && !!this.hidden?.length;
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

  /** Returns the lossy parts among this one and its descendants. */
  listLossy(): Origin[] {
    const lossy: Origin[] = this.isLossy ? [this] : [];
    for (const { children } of lossy) for (const one of children) if (one.isLossy) lossy.push(one);
    return lossy;
  }
}

function isSameLeaf(read: JsonNode, stored: JsonNode | undefined): boolean {
  if (read.text === stored?.text) return true;
  return !!stored?.text.startsWith('"') && read.text === normalize(stored).text;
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
