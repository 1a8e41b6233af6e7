// Remembers the stored text of the leaves that decoding has changed, so that a callback can copy
// such a leaf to another place. For example, 9007199254740993 is read as 9007199254740992, and must
// be written with its stored digits wherever the callback puts it.

import { formatField, type JsonNode } from './json-tree.js';
import { addToGroup, groupBy } from './match-items.js';
import type { OriginalPart } from './original-part.js';

export class StoredTexts {
  /** By a large integer as it was read: each stored text that reads as it, with one such leaf. */
  readonly #integers = new Map<string, Map<string, JsonNode>>();
  /** By field name and decoded value: the leaves that are stored differently. */
  readonly #converted = new Map<string, OriginalPart[]>();

  /** Records the leaves of a value that the callback has read. */
  add(root: OriginalPart): this {
    let byNumber: Map<number, JsonNode[]> | undefined;
    const visit = (original: OriginalPart): void => {
      const { read, stored, isLossy, children } = original;
      if (read.kind !== 'leaf') for (const child of children) visit(child);
      else if (isLossy && stored && read.parent)
        addToGroup(this.#converted, formatField(read.name, read.text), original);
      // The rest concerns only integers that are too large for JavaScript to represent exactly.
      const number = read.kind === 'leaf' ? Number(read.text) : 0;
      if (!Number.isInteger(number) || Number.isSafeInteger(number)) return;
      // A schema may have renamed the field. In that case, search the whole stored value.
      const sources =
        stored && Number(stored.text) === number
          ? [stored]
          : (byNumber ??= groupBy(root.stored?.flatten() ?? [], ({ text }) => +text)).get(number);
      const texts = this.#integers.get(read.text) ?? new Map<string, JsonNode>();
      // `splice` empties the list, so that each source is recorded only once.
      for (const { text } of sources?.splice(0) ?? []) texts.set(text, read);
      this.#integers.set(read.text, texts);
    };
    visit(root);
    return this;
  }

  /** Returns the stored texts of a large integer, or undefined if none of them has lost digits. */
  ofInteger({ text }: JsonNode): ReadonlyMap<string, JsonNode> | undefined {
    const texts = this.#integers.get(text);
    for (const one of texts?.keys() ?? []) if (one !== text && /^-?\d+$/.test(one)) return texts;
    return undefined;
  }

  /** Returns the fields that were read with this name and value, but are stored differently. */
  ofConverted(leaf: JsonNode): OriginalPart[] | undefined {
    return this.#converted.get(formatField(leaf.name, leaf.text));
  }
}
