// Finds the stored text of a value that a callback has copied out of its place.

import { formatField, type JsonNode } from './json-tree.js';
import { addToGroup, groupBy } from './match-items.js';
import type { Origin } from './original-part.js';

export class Spellings {
  /** For each large integer, its stored texts and a part that was read from each. */
  readonly #integers = new Map<string, Map<string, JsonNode>>();
  readonly #converted = new Map<string, Origin[]>();

  add(root: Origin): this {
    let byNumber: Map<number, JsonNode[]> | undefined;
    const visit = (origin: Origin): void => {
      const { read, stored, isLossy, children } = origin;
      if (read.kind !== 'leaf') for (const child of children) visit(child);
      else if (isLossy && stored && read.parent)
        addToGroup(this.#converted, formatField(read.name, read.text), origin);
      const number = read.kind === 'leaf' ? Number(read.text) : 0;
      if (!Number.isInteger(number) || Number.isSafeInteger(number)) return;
      // A schema may have taken the number from any other place.
      const sources =
        stored && Number(stored.text) === number
          ? [stored]
          : (byNumber ??= groupBy(root.stored?.flatten() ?? [], ({ text }) => +text)).get(number);
      const texts = this.#integers.get(read.text) ?? new Map<string, JsonNode>();
      for (const { text } of sources?.splice(0) ?? []) texts.set(text, read);
      this.#integers.set(read.text, texts);
    };
    visit(root);
    return this;
  }

  /** Returns the spellings of a large integer, unless JavaScript has changed the digits of none. */
  ofInteger({ text }: JsonNode): ReadonlyMap<string, JsonNode> | undefined {
    const texts = this.#integers.get(text);
    for (const one of texts?.keys() ?? []) if (one !== text && /^-?\d+$/.test(one)) return texts;
    return undefined;
  }

  /** Returns the fields that were read with this name and value, but are stored differently. */
  ofConverted(leaf: JsonNode): Origin[] | undefined {
    return this.#converted.get(formatField(leaf.name, leaf.text));
  }
}
