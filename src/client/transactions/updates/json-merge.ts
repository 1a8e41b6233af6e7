// Writes the text to store for a callback's result. With a schema that does not know `vip`:
//
//   stored  {"id":9007199254740993,"name":"Ann","vip":true}
//   read    {"id":9007199254740992,"name":"Ann"}
//   next    {"id":9007199254740992,"name":"Bo"}
//   text    {"id":9007199254740993,"name":"Bo","vip":true}

import { jsonCodec } from '../../api/codecs/codec.js';
import { reportLoss } from '../../api/codecs/lossy-json.js';
import { invalidValueError, reportDoubt, reportDropped } from './hidden-fields.js';
import { formatField, isSameJson, normalize, type JsonNode } from './json-tree.js';
import { isInPlace, isReplaced } from './copy-heuristics.js';
import type { Lineage } from './part-mapping.js';
import { groupBy, without } from './match-items.js';
import type { Origin } from './original-part.js';
import type { Spellings } from './stored-texts.js';

/** A fraction that uses all the digits of a double. */
const ROUNDED_FRACTION = /^-?(?=[\d.]{16})\d+\./;
const BORROWED = 'may be a new value, or a copy of one that the schema has already converted';
const FALLBACK = 'may be a new value, or a copy of a fallback that stands for another stored value';
const AMBIGUOUS_ADVICE =
  'Modify its object in place, or edit the value as text, through kv.withCodec(textCodec). Store large integers as strings.';

/**
 * A part that can be written either as it was stored or as `put` would write it. Unless it is
 * switched, a `copied` part takes the second form, and any other the first.
 */
interface Choice {
  readonly kind: 'default' | 'converted' | 'hidden' | 'copied';
  /** The part of the callback's result that contains it. */
  readonly parent: JsonNode | undefined;
}

export class JsonMerge {
  readonly text: string;
  readonly choices = new Map<JsonNode, Choice>();
  /** A hidden part that `text` lacks. */
  dropped: JsonNode | undefined;
  #ambiguous: JsonNode | undefined;
  /** The fields of new objects that read as a converted one did, and those that got its stored form. */
  readonly #copied: JsonNode[] = [];
  readonly #borrowed = new Set<JsonNode>();
  readonly #nonJson: JsonNode[] = [];

  constructor(
    readonly next: JsonNode,
    readonly lineage: Lineage,
    readonly spellings: Spellings,
    readonly switched: ReadonlySet<JsonNode> = new Set(),
  ) {
    this.text = this.#write(next);
  }

  reportLosses(strict: boolean): void {
    this.#reportCopied(strict);
    if (this.#ambiguous) {
      const problem = `is ${this.#ambiguous.text}, which this update has read from several different stored values`;
      throw invalidValueError(this.#ambiguous, problem, AMBIGUOUS_ADVICE);
    }
    for (const { value, path } of this.#nonJson) reportLoss(value, path, strict);
    if (this.dropped) reportDropped(this.dropped, strict);
  }

  /** Reports a field whose stored form may have been taken from another object, or left behind. */
  #reportCopied(strict: boolean): void {
    const { origins, relocated } = this.lineage;
    const isEdit = (node: JsonNode) => node.parent?.label === origins.get(node)?.read.parent?.label;
    const open = this.#copied.filter((node) => !isEdit(node) || this.#borrowed.has(node));
    if (open.length === 0) return;
    const settled = new Set(without(origins.keys(), open).map((node) => origins.get(node)));
    for (const [all = [], nodes] of groupBy(open, (one) => this.spellings.ofConverted(one))) {
      const forms = new Set(all.map(({ stored }) => normalize(stored as JsonNode).content));
      const sources = all.filter(isReplaced);
      const known = new Set(sources.flatMap(({ read }) => [read.parent?.label, read.parent?.id]));
      const missing = sources.filter((one) => !settled.has(one));
      // A number that reads as another is more often a unit or an upgrade than a fallback.
      const lacksFallback = missing.some(({ stored }) => !Number(stored?.text));
      for (const node of nodes) {
        const [own, parent] = [origins.get(node), node.parent ?? node];
        const { id, label } = parent;
        const isCopy = known.has(label) || (!!id && id !== own?.read.parent?.id && known.has(id));
        if (!this.#borrowed.has(node)) {
          const isLeft = isCopy && missing.length > 0 && (!own?.isConverted || forms.size > 1);
          const isUnknown = !id && (!own || (relocated.has(parent) && isReplaced(own)));
          if (isLeft || (lacksFallback && isUnknown)) reportDoubt(node, FALLBACK, strict);
        } else if (forms.size > 1) this.#ambiguous ??= node;
        else if (node.isJson && sources.length > 0) {
          const isNew = !isCopy || (own ? isEdit(node) : !known.has(id) && !known.has(undefined));
          if (isNew) reportDoubt(node, BORROWED, strict || (isEdit(node) && !isCopy));
        }
      }
    }
  }

  #write(node: JsonNode): string {
    const origin = this.lineage.origins.get(node);
    const isCopy = this.lineage.inherited.get(node) !== origin;
    const isInNew = node.kind === 'leaf' && !this.lineage.identities.has(node.parent ?? node);
    const source = isInNew ? this.spellings.ofConverted(node)?.[0]?.stored : undefined;
    if (source) this.#copied.push(node);
    if (origin?.stored && origin.isOpaque && isSameJson(node, origin.read)) {
      const digits = isInNew && this.spellings.ofInteger(node);
      if (digits && digits.size > 1 && !isInPlace(node, origin.read, digits.values()))
        this.#ambiguous ??= node;
      // If a schema has converted an object as a whole, nothing tells which fields were hidden.
      const mayLeak = isCopy && origin.stored.hasObjects;
      if (!mayLeak && (!origin.isConverted || this.#keeps('converted', node)))
        return origin.stored.text;
    } else if (source && !source.hasObjects) {
      const isRounded = ROUNDED_FRACTION.test(node.text) && +source.text === node.value;
      if (isRounded || !node.isJson || !this.#keeps('copied', node)) {
        this.#borrowed.add(node);
        return source.text;
      }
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
      const staysAbsent = isDefault && isSameJson(field, old.read) && this.#keeps('default', field);
      const text = staysAbsent ? undefined : this.#write(field);
      isIntact &&= text === old?.stored?.text && name === oldNames?.next().value;
      if (text !== undefined) texts.push(formatField(name, text));
    }
    for (const field of this.lineage.hiddenOf(node)) {
      const stays = !node.fields?.has(field.step as string) && this.#keeps('hidden', field, node);
      if (stays) texts.push(formatField(field.step, field.text));
      else isIntact = false;
    }
    return isIntact && origin?.stored ? origin.stored.text : `{${join(texts)}}`;
  }

  #writeArray(node: JsonNode, origin: Origin | undefined): string {
    const items = node.items as JsonNode[];
    const keepsUnpaired = origin?.unpaired?.length && this.#keeps('converted', node);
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
    const [text = node.text, other] = this.spellings.ofInteger(node)?.keys() ?? [];
    if (other) this.#ambiguous ??= node;
    if (node.isJson) return text;
    this.#nonJson.push(node);
    if (typeof node.value === 'bigint') {
      const problem = 'is a BigInt, which JSON cannot represent';
      throw invalidValueError(node, problem, 'Store it as a string.');
    }
    // As `JSON.stringify` does in an array, write null for undefined, a function or a symbol.
    if (JSON.stringify(node.value) === undefined) return 'null';
    return Buffer.from(jsonCodec.encode(node.value)).toString();
  }

  /** Records a choice, and returns whether it is not switched. */
  #keeps(kind: Choice['kind'], node: JsonNode, parent = node.parent): boolean {
    if (node.flatten().every(({ isJson }) => isJson)) this.choices.set(node, { kind, parent });
    return !this.switched.has(node);
  }
}

/** Unlike `Array.join`, this does not copy the texts again at each level of nesting. */
function join(texts: readonly string[]): string {
  return texts.length === 0 ? '' : texts.reduce((all, text) => `${all},${text}`);
}
