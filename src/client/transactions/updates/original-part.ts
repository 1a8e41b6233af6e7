// Decoding can lose data: a schema omits or converts fields, and `JSON.parse` rounds large
// integers. To write back what a callback has left alone, an update must know the stored form of
// each *part* (object, array or leaf) of the value that the callback received.

import { isSameJson, normalize, type JsonNode } from './json-tree.js';
import { compareOrder, matchItems, without } from './match-items.js';

/**
 * One part of a value that a callback has read, paired with its stored form. The parts form a tree.
 */
export class OriginalPart {
  readonly root: OriginalPart;
  /**
   * Normally this part itself. If the callback has read back its own put, this is the part of the
   * value that was stored before the update, from which this part is derived.
   */
  earliest: OriginalPart = this;
  readonly fields: Map<string, OriginalPart> | undefined;
  readonly items: OriginalPart[] | undefined;
  /**
   * Set if the schema has sorted or filtered this array: the stored items for which no decoded item
   * was found.
   */
  readonly unpaired: readonly JsonNode[] | undefined;
  /** Whether the items are paired by position, without a field that confirms their order. */
  readonly hasAssumedOrder: boolean = false;
  /** The stored parts that the callback does not see, not counting those within its children. */
  readonly hidden: readonly JsonNode[] | undefined;
  /** Whether this part or a descendant has `hidden` parts. */
  readonly hidesData: boolean;
  /**
   * Whether `read` and `stored` differ in more than whitespace, escapes and the order of fields.
   */
  readonly isLossy: boolean;

  constructor(
    /** The part as the callback received it. */
    readonly read: JsonNode,
    /** Undefined for a part that the schema has produced, such as a default. */
    readonly stored: JsonNode | undefined,
    parent?: OriginalPart,
  ) {
    this.root = parent?.root ?? this;
    const { fields, items } = read;
    if (fields) {
      this.fields = new Map();
      for (const [name, field] of fields)
        this.fields.set(name, new OriginalPart(field, stored?.fields?.get(name), this));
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
      this.items = items.map((item, index) => new OriginalPart(item, partners[index], this));
    }
    this.hidesData = Boolean(this.hidden?.length);
    this.isLossy = this.isOpaque ? !isSameLeaf(read, stored) : this.hidesData || !!this.unpaired;
    for (const child of this.children) {
      this.hidesData ||= child.hidesData;
      this.isLossy ||= child.isLossy;
    }
  }

  get children(): Iterable<OriginalPart> {
    return this.fields?.values() ?? this.items ?? [];
  }

  /**
   * Whether this is an object with hidden fields of its own. Only such objects are marked so that
   * their spread copies can be recognized (read-objects.ts).
   */
  get hasHiddenFields(): boolean {
    return !!this.fields && !!this.hidden?.length;
  }

  /**
   * Whether the stored form can be kept only as a whole: this is a leaf, or the schema has changed
   * its kind.
   */
  get isOpaque(): boolean {
    return this.read.kind === 'leaf' || this.read.kind !== this.stored?.kind;
  }

  /** Whether the schema, as opposed to `JSON.parse`, has changed this opaque part. */
  get isConverted(): boolean {
    const { read, stored } = this;
    return this.isLossy && this.isOpaque && !!stored && !isSameJson(read, normalize(stored));
  }

  /** Returns the lossy parts among this one and its descendants. */
  listLossy(): OriginalPart[] {
    const lossy: OriginalPart[] = this.isLossy ? [this] : [];
    for (const { children } of lossy) for (const one of children) if (one.isLossy) lossy.push(one);
    return lossy;
  }
}

function isSameLeaf(read: JsonNode, stored: JsonNode | undefined): boolean {
  if (read.text === stored?.text) return true;
  return !!stored?.text.startsWith('"') && read.text === normalize(stored).text;
}

/**
 * Returns the stored items, or the fields in them, that appear nowhere in the decoded array. If the
 * schema has removed items (`isFiltered`), whole items are compared, and otherwise field names.
 */
function findUnseen(stored: readonly JsonNode[], read: JsonNode, isFiltered: boolean): JsonNode[] {
  if (isFiltered) {
    const contents = new Set(Array.from(read.children, ({ content }) => content));
    return stored.filter((item) => !contents.has(normalize(item).content));
  }
  const steps = new Set(read.flatten().map(({ step }) => step));
  return stored.flatMap((item) => item.flatten()).filter(({ step }) => !steps.has(step));
}
