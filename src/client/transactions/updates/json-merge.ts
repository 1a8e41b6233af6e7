// Writes the text to store for a callback's result. With a schema that does not know `vip`:
//
//   stored  {"id":9007199254740993,"name":"Ann","vip":true}
//   read    {"id":9007199254740992,"name":"Ann"}
//   next    {"id":9007199254740992,"name":"Bo"}
//   text    {"id":9007199254740993,"name":"Bo","vip":true}

import { KvError } from '../../../core/errors.js';
import { jsonCodec } from '../../api/codecs/codec.js';
import { formatPath, reportLoss, type JsonPath } from '../../api/codecs/lossy-json.js';
import { reportDropped } from './hidden-fields.js';
import { formatField, isSameJson, type JsonNode } from './json-tree.js';
import type { Lineage } from './lineage.js';
import type { Origin } from './origin.js';

const ROUNDED_ADVICE =
  'Leave the number in its object, and copy that with { ...object }. Or edit the value as text, through kv.withCodec(textCodec), and store large integers as strings.';

/** A part that the merge stores differently than `put` would. */
export interface PreservedPart {
  readonly kind: 'default' | 'converted' | 'hidden';
  /** A part of the callback's result, or of the stored value if it is hidden. */
  readonly node: JsonNode;
  /** The part of the callback's result that contains it. */
  readonly parent: JsonNode | undefined;
}

export class JsonMerge {
  readonly text: string;
  /** The parts that another merge may name in `asPut`. */
  readonly preserved: PreservedPart[] = [];
  /** A hidden part that `text` lacks. */
  dropped: JsonNode | undefined;
  readonly #writtenLeaves: JsonNode[] = [];

  constructor(
    readonly next: JsonNode,
    readonly lineage: Lineage,
    /** The parts to store as `put` would, because the schema requires it. */
    readonly asPut: ReadonlySet<JsonNode> = new Set(),
  ) {
    this.text = this.#write(next);
  }

  /** Reports what `text` loses. `rounded` has the integers that the callback has read rounded. */
  reportLosses(rounded: ReadonlySet<string>, strict: boolean): void {
    for (const leaf of this.#writtenLeaves) {
      if (!leaf.isJson) reportLoss(leaf.value, leaf.path, strict);
      if (!rounded.has(leaf.text)) continue;
      const problem = `is ${leaf.text}, a stored integer that JavaScript has rounded`;
      throw invalidValueError(leaf.path, problem, ROUNDED_ADVICE);
    }
    if (this.dropped) reportDropped(this.dropped, strict);
  }

  #write(node: JsonNode): string {
    const origin = this.lineage.origins.get(node);
    const isCopy = this.lineage.inherited.get(node) !== origin;
    if (origin?.stored && origin.isOpaque && isSameJson(node, origin.read)) {
      // If a schema has converted an object as a whole, nothing tells which fields were hidden.
      const mayLeak = isCopy && origin.stored.flatten().some(({ fields }) => fields);
      if (!mayLeak && (!origin.isConverted || this.#preserves('converted', node)))
        return origin.stored.text;
    }
    const paired = origin?.isOpaque === false ? origin : undefined;
    if (node.fields) return this.#writeObject(node, paired);
    if (node.items) return this.#writeArray(node, isCopy ? undefined : paired);
    return this.#writeLeaf(node);
  }

  #writeObject(node: JsonNode, origin: Origin | undefined): string {
    const inherited = this.lineage.inherited.get(node);
    const oldNames = origin?.fields?.keys();
    const updated = this.lineage.updated.get(node);
    let isIntact = inherited === origin && !updated && node.fields?.size === origin?.fields?.size;
    const texts: string[] = [];
    for (const [name, field] of node.fields ?? []) {
      const old = origin?.fields?.get(name);
      const isDefault = old && !old.stored && !this.lineage.relocated.has(field);
      const staysAbsent =
        isDefault && isSameJson(field, old.read) && this.#preserves('default', field);
      const text = staysAbsent ? undefined : this.#write(field);
      isIntact &&= text === old?.stored?.text && name === oldNames?.next().value;
      if (text !== undefined) texts.push(formatField(name, text));
    }
    for (const field of combineHidden(inherited, updated)) {
      const stays =
        !node.fields?.has(field.step as string) && this.#preserves('hidden', field, node);
      if (stays) texts.push(formatField(field.step, field.text));
      else isIntact = false;
    }
    return isIntact && origin?.stored ? origin.stored.text : `{${join(texts)}}`;
  }

  #writeArray(node: JsonNode, origin: Origin | undefined): string {
    const items = node.items as JsonNode[];
    const keepsUnpaired = origin?.unpaired?.length && this.#preserves('converted', node);
    if (keepsUnpaired && origin.stored && isSameJson(node, origin.read)) return origin.stored.text;
    const unpairedTexts = keepsUnpaired ? this.#placeUnpaired(items, origin) : undefined;
    if (!unpairedTexts) this.dropped ??= this.lineage.inherited.get(node)?.hidden?.[0];
    const texts = items.map((item) => unpairedTexts?.get(item) ?? this.#write(item));
    const isIntact =
      origin?.items?.length === texts.length &&
      origin.items.every(({ stored }, index) => stored?.text === texts[index]);
    return isIntact && origin.stored ? origin.stored.text : `[${join(texts)}]`;
  }

  /**
   * If all the items that lack a stored form remain unchanged, it does not matter which of the
   * unpaired stored items each stands for. Returns their texts in that case.
   */
  #placeUnpaired(items: readonly JsonNode[], array: Origin): Map<JsonNode, string> | undefined {
    const byOrigin = new Map(items.map((item) => [this.lineage.inherited.get(item), item]));
    const origins = [...array.children].filter(({ stored }) => !stored);
    if (origins.length !== array.unpaired?.length) return undefined;
    if (!origins.every((origin) => isSameJson(byOrigin.get(origin), origin.read))) return undefined;
    return new Map(
      array.unpaired.map(({ text }, index) => [byOrigin.get(origins[index]) as JsonNode, text]),
    );
  }

  #writeLeaf(node: JsonNode): string {
    this.#writtenLeaves.push(node);
    if (node.isJson) return node.text;
    if (typeof node.value === 'bigint') {
      const problem = 'is a BigInt, which JSON cannot represent';
      throw invalidValueError(node.path, problem, 'Store it as a string.');
    }
    // As `JSON.stringify` does in an array, write null for undefined, a function or a symbol.
    if (JSON.stringify(node.value) === undefined) return 'null';
    return Buffer.from(jsonCodec.encode(node.value)).toString();
  }

  #preserves(kind: PreservedPart['kind'], node: JsonNode, parent = node.parent): boolean {
    if (this.asPut.has(node)) return false;
    this.preserved.push({ kind, node, parent });
    return true;
  }
}

/** Where both objects have a hidden field of the same name, that of the first counts. */
function combineHidden(first: Origin | undefined, second: Origin | undefined): readonly JsonNode[] {
  const own = first?.hidden ?? [];
  if (!second?.hidden) return own;
  return [
    ...own,
    ...second.hidden.filter(({ step }) => !first?.stored?.fields?.has(step as string)),
  ];
}

/** Unlike `Array.join`, this does not copy the texts again at each level of nesting. */
function join(texts: readonly string[]): string {
  return texts.length === 0 ? '' : texts.reduce((all, text) => `${all},${text}`);
}

export function invalidValueError(path: JsonPath, problem: string, advice: string): KvError {
  const message = `value: ${formatPath(path)} ${problem}; nothing was written`;
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
