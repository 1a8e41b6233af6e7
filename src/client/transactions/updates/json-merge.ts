// Builds the text to store for a callback's result (`next`). What the callback has left alone keeps
// its stored form. For example, with a schema that does not know `vip`:
//
//   stored  {"id":9007199254740993,"name":"Ann","vip":true}
//   read    {"id":9007199254740992,"name":"Ann"}
//   next    {"id":9007199254740992,"name":"Bo"}
//   text    {"id":9007199254740993,"name":"Bo","vip":true}
//
// A *part* is an object, array or leaf. A written part's *original* is the part that the callback
// read and made it from. A part is *converted* if the schema has changed it in decoding, and
// *opaque* if its stored form can be kept only as a whole.

import { checkLossless } from '../../api/codecs/lossy-json.js';
import { invalidValueError, refuseAmbiguity, refuseDropped } from './hidden-fields.js';
import { formatField, isSameJson, normalize, type JsonNode } from './json-tree.js';
import { isInPlace, isSubstantiallyConverted } from './copy-heuristics.js';
import type { PartMapping } from './part-mapping.js';
import { groupBy, without } from './match-items.js';
import type { OriginalPart } from './original-part.js';
import type { StoredTexts } from './stored-texts.js';

/** Matches a fraction that uses all the digits of a double, such as 0.30000000000000004. */
const ROUNDED_FRACTION = /^-?(?=[\d.]{16})\d+\./;
const MAY_BE_CONVERTED =
  'may be a new value, or a copy of one that the schema has already converted';
const MAY_BE_FALLBACK =
  'may be a new value, or a copy of a fallback that stands for another stored value';
const AMBIGUOUS_ADVICE =
  'Modify its object in place, or edit the value as text, through kv.withCodec(textCodec). Store large integers as strings.';

/**
 * A part that can be written in two ways. Each kind has a default, and `SchemaMerge` *switches* a
 * part to the other way if the schema would otherwise not read the text as the callback's result.
 *
 * - `default`: a field that the schema filled in. It stays absent unless it is switched.
 * - `converted`: a part that the schema converted. It keeps its stored form unless it is switched.
 * - `hidden`: a hidden field. It is kept unless it is switched.
 * - `copied`: a field of a new object that equals a converted field. It is written as it is, unless
 *   it is switched to the stored form of that field.
 */
interface Choice {
  readonly kind: 'default' | 'converted' | 'hidden' | 'copied';
  /** The part of the callback's result that contains this part. */
  readonly parent: JsonNode | undefined;
}

/** One candidate for the text to store. `SchemaMerge` builds several, with different `switched`. */
export class JsonMerge {
  readonly text: string;
  readonly choices = new Map<JsonNode, Choice>();
  /** A hidden part that `text` lacks. */
  dropped: JsonNode | undefined;
  /** A leaf that could have come from several different stored values, which fails the update. */
  #ambiguous: JsonNode | undefined;
  /** The fields of new objects that have the name and decoded value of a converted field. */
  readonly #possibleCopies: JsonNode[] = [];
  /** The possible copies that were written in the stored form of the converted field. */
  readonly #convertedBack = new Set<JsonNode>();
  /** The leaves that JSON cannot represent, such as a Set. */
  readonly #nonJson: JsonNode[] = [];

  constructor(
    readonly next: JsonNode,
    readonly mapping: PartMapping,
    readonly storedTexts: StoredTexts,
    readonly switched: ReadonlySet<JsonNode> = new Set(),
  ) {
    this.text = this.#write(next);
  }

  /**
   * Throws if `text` loses data, or rests on a guess. Call it only for the final merge.
   */
  checkLosses(): void {
    this.#checkPossibleCopies();
    if (this.#ambiguous) {
      const problem = `is ${this.#ambiguous.text}, which this update has read from several different stored values`;
      throw invalidValueError(this.#ambiguous, problem, AMBIGUOUS_ADVICE);
    }
    for (const node of this.#nonJson) {
      if (node.value === undefined)
        throw invalidValueError(
          node,
          'is undefined, which JSON cannot represent',
          'Store null in its place.',
        );
      checkLossless(node.value, node.path);
    }
    if (this.dropped) refuseDropped(this.dropped);
  }

  /**
   * A field of a new object that equals a converted field may be a copy of that field, or a new
   * value. Reports the field if the form in which it was written may be the wrong one:
   *
   * - A schema reads `"price":150` as 1.5, and the callback adds `{ name: 'new', price: 1.5 }`. The
   *   price is converted back to 150, which may be wrong for a new value.
   * - A schema reads `"state":"archived"` as its fallback `'draft'`, and the callback moves a clone
   *   of the object. The clone is written as it was read, so `"archived"` is lost.
   */
  #checkPossibleCopies(): void {
    const { originals, relocated } = this.mapping;
    // Whether the field's object looks like the object from which its original was read.
    const isEdit = (node: JsonNode) =>
      node.parent?.fingerprint === originals.get(node)?.read.parent?.fingerprint;
    // A field needs no check if it is written as it is, in what looks like the same object.
    const unclear = this.#possibleCopies.filter(
      (node) => !isEdit(node) || this.#convertedBack.has(node),
    );
    if (unclear.length === 0) return;
    const stillWritten = new Set(
      without(originals.keys(), unclear).map((node) => originals.get(node)),
    );
    // Each group has the `nodes` with one name and value, and the fields that were read as that.
    for (const [converted = [], nodes] of groupBy(unclear, (one) =>
      this.storedTexts.ofConverted(one),
    )) {
      const storedForms = new Set(
        converted.map(({ stored }) => normalize(stored as JsonNode).content),
      );
      // The fields that may have been copied, and the fingerprints and ids of their objects.
      const sources = converted.filter(isSubstantiallyConverted);
      const sourceIdentifiers = new Set(
        sources.flatMap(({ read }) => [read.parent?.fingerprint, read.parent?.id]),
      );
      const lostSources = sources.filter((one) => !stillWritten.has(one));
      // A stored number that reads as another number is more likely a unit conversion than a
      // fallback.
      const hasLostFallback = lostSources.some(({ stored }) => !Number(stored?.text));
      for (const node of nodes) {
        const [original, parent] = [originals.get(node), node.parent ?? node];
        const { id, fingerprint } = parent;
        const isCopy =
          sourceIdentifiers.has(fingerprint) ||
          (!!id && id !== original?.read.parent?.id && sourceIdentifiers.has(id));
        if (!this.#convertedBack.has(node)) {
          // Written as it was read. If it is a copy of a converted field, the stored value is lost.
          const losesStoredForm =
            isCopy && lostSources.length > 0 && (!original?.isConverted || storedForms.size > 1);
          const hasUnknownSource =
            !id && (!original || (relocated.has(parent) && isSubstantiallyConverted(original)));
          if (losesStoredForm || (hasLostFallback && hasUnknownSource))
            refuseAmbiguity(node, MAY_BE_FALLBACK);
        } else if (storedForms.size > 1) this.#ambiguous ??= node;
        else if (node.isJson && sources.length > 0) {
          // Written in a converted field's stored form, which is wrong if the value is new.
          const isNew =
            !isCopy ||
            (original
              ? isEdit(node)
              : !sourceIdentifiers.has(id) && !sourceIdentifiers.has(undefined));
          if (isNew) refuseAmbiguity(node, MAY_BE_CONVERTED);
        }
      }
    }
  }

  #write(node: JsonNode): string {
    const original = this.mapping.originals.get(node);
    // A copy has an original, but does not get its hidden fields.
    const isCopy = this.mapping.inheritsFrom.get(node) !== original;
    const isLeafOfNewObject =
      node.kind === 'leaf' && !this.mapping.identities.has(node.parent ?? node);
    const storedForm = isLeafOfNewObject
      ? this.storedTexts.ofConverted(node)?.[0]?.stored
      : undefined;
    if (storedForm) this.#possibleCopies.push(node);
    // An unchanged leaf keeps its stored text.
    if (original?.stored && original.isOpaque && isSameJson(node, original.read)) {
      // Several stored integers may round to this number, and a new object may hold any of them.
      const storedIntegers = isLeafOfNewObject && this.storedTexts.ofInteger(node);
      if (
        storedIntegers &&
        storedIntegers.size > 1 &&
        !isInPlace(node, original.read, storedIntegers.values())
      )
        this.#ambiguous ??= node;
      // A copy must get no hidden fields, and the stored form of a converted object may have some.
      const mayLeak = isCopy && original.stored.hasObjects;
      if (!mayLeak && (!original.isConverted || this.#usesDefault('converted', node)))
        return original.stored.text;
    } else if (storedForm && !storedForm.hasObjects) {
      // Convert the leaf back if decoding only rounded it, if it is not JSON (such as a Set), or if
      // it is switched.
      const isRounded = ROUNDED_FRACTION.test(node.text) && +storedForm.text === node.value;
      if (isRounded || !node.isJson || !this.#usesDefault('copied', node)) {
        this.#convertedBack.add(node);
        return storedForm.text;
      }
    }
    const paired = original?.isOpaque === false ? original : undefined;
    if (node.fields) return this.#writeObject(node, paired);
    if (node.items) return this.#writeArray(node, isCopy ? undefined : paired);
    return this.#writeLeaf(node);
  }

  /** If nothing in the object has changed, its stored text is reused with its whitespace. */
  #writeObject(node: JsonNode, original: OriginalPart | undefined): string {
    const inheritsFrom = this.mapping.inheritsFrom.get(node);
    const oldNames = original?.fields?.keys();
    const updated = this.mapping.mergedInto.get(node);
    let isIntact =
      inheritsFrom === original && !updated && node.fields?.size === original?.fields?.size;
    const texts: string[] = [];
    for (const [name, field] of node.fields ?? []) {
      const old = original?.fields?.get(name);
      const isDefault = old && !old.stored && !this.mapping.relocated.has(field);
      const staysAbsent =
        isDefault && isSameJson(field, old.read) && this.#usesDefault('default', field);
      const text = staysAbsent ? undefined : this.#write(field);
      isIntact &&= text === old?.stored?.text && name === oldNames?.next().value;
      if (text !== undefined) texts.push(formatField(name, text));
    }
    for (const field of this.mapping.hiddenOf(node)) {
      const stays =
        !node.fields?.has(field.step as string) && this.#usesDefault('hidden', field, node);
      if (stays) texts.push(formatField(field.step, field.text));
      else isIntact = false;
    }
    return isIntact && original?.stored ? original.stored.text : `{${join(texts)}}`;
  }

  #writeArray(node: JsonNode, original: OriginalPart | undefined): string {
    const items = node.items as JsonNode[];
    const keepsUnpaired = original?.unpaired?.length && this.#usesDefault('converted', node);
    if (keepsUnpaired && original.stored && isSameJson(node, original.read))
      return original.stored.text;
    const unpairedTexts = keepsUnpaired ? this.#placeUnpaired(items, original) : undefined;
    if (!unpairedTexts) this.dropped ??= this.mapping.inheritsFrom.get(node)?.hidden?.[0];
    const texts = items.map((item) => unpairedTexts?.get(item) ?? this.#write(item));
    const isIntact =
      original?.items?.length === texts.length &&
      original.items.every(({ stored }, index) => stored?.text === texts[index]);
    return isIntact && original.stored ? original.stored.text : `[${join(texts)}]`;
  }

  /**
   * After a schema has sorted and converted an array, some items have no known stored form. For
   * example, `["b ","a "]` is read as `['a', 'b']`. If all such items are unchanged, any assignment
   * of the unpaired stored texts to them loses nothing. Returns such an assignment, or else
   * undefined.
   */
  #placeUnpaired(
    items: readonly JsonNode[],
    array: OriginalPart,
  ): Map<JsonNode, string> | undefined {
    const byOriginal = new Map(items.map((item) => [this.mapping.inheritsFrom.get(item), item]));
    const originals = [...array.children].filter(({ stored }) => !stored);
    if (originals.length !== array.unpaired?.length) return undefined;
    if (!originals.every((original) => isSameJson(byOriginal.get(original), original.read)))
      return undefined;
    return new Map(
      array.unpaired.map(({ text }, index) => [byOriginal.get(originals[index]) as JsonNode, text]),
    );
  }

  #writeLeaf(node: JsonNode): string {
    // A large integer gets back its stored digits. With several candidates, it is ambiguous.
    const [text = node.text, other] = this.storedTexts.ofInteger(node)?.keys() ?? [];
    if (other) this.#ambiguous ??= node;
    if (node.isJson) return text;
    this.#nonJson.push(node);
    if (typeof node.value === 'bigint') {
      const problem = 'is a BigInt, which JSON cannot represent';
      throw invalidValueError(node, problem, 'Store it as a string.');
    }
    // As `JSON.stringify` does in an array, write null for undefined, a function or a symbol.
    return JSON.stringify(node.value) ?? 'null';
  }

  /** Records that `node` is a {@link Choice}. Returns false if it is switched. */
  #usesDefault(kind: Choice['kind'], node: JsonNode, parent = node.parent): boolean {
    if (node.flatten().every(({ isJson }) => isJson)) this.choices.set(node, { kind, parent });
    return !this.switched.has(node);
  }
}

/** Unlike `Array.join`, this does not copy the texts again at each level of nesting. */
function join(texts: readonly string[]): string {
  return texts.length === 0 ? '' : texts.reduce((all, text) => `${all},${text}`);
}
