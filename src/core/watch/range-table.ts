/** A key as a string with one character for each byte. Such names sort as their keys do. */
export function nameOfKey(key: Uint8Array): string {
  // For a short key, making a Buffer costs more than the conversion.
  if (key.length <= 64) return Reflect.apply(String.fromCharCode, undefined, key) as string;
  return Buffer.from(key.buffer, key.byteOffset, key.length).toString('latin1');
}

/** The keys from `gte` up to `lt`, by {@link nameOfKey}. An empty `lt` is no bound. */
export interface NamedRange {
  readonly gte: string;
  readonly lt: string;
}

export function isInRange(name: string, { gte, lt }: NamedRange): boolean {
  return name >= gte && (lt === '' || name < lt);
}

/**
 * Finds the ranges that hold a key.
 *
 * Every page of a watch removes its range and adds it again, so a sorted list would be costly.
 * Ranges are filed under the prefix that all their keys share. A search takes one lookup for each
 * length that these prefixes have.
 */
export class RangeTable<R extends NamedRange> {
  readonly #byLength = new Map<number, Map<string, Set<R>>>();

  get isEmpty(): boolean {
    return this.#byLength.size === 0;
  }

  add(range: R): void {
    const prefix = prefixOf(range);
    const byPrefix = this.#byLength.get(prefix.length) ?? new Map<string, Set<R>>();
    this.#byLength.set(prefix.length, byPrefix);
    byPrefix.set(prefix, (byPrefix.get(prefix) ?? new Set<R>()).add(range));
  }

  delete(range: R): void {
    const prefix = prefixOf(range);
    const byPrefix = this.#byLength.get(prefix.length);
    const ranges = byPrefix?.get(prefix);
    ranges?.delete(range);
    if (ranges?.size === 0) byPrefix?.delete(prefix);
    if (byPrefix?.size === 0) this.#byLength.delete(prefix.length);
  }

  /** `visit` may delete its range. */
  forEachWith(name: string, visit: (range: R) => void): void {
    this.some(name, (range) => {
      visit(range);
      return false;
    });
  }

  /** Whether a range that holds the key passes `test`. */
  some(name: string, test: (range: R) => boolean): boolean {
    for (const [length, byPrefix] of this.#byLength) {
      const ranges = byPrefix.get(name.slice(0, length));
      if (ranges === undefined) continue;
      for (const range of ranges) if (isInRange(name, range) && test(range)) return true;
    }
    return false;
  }
}

function prefixOf({ gte, lt }: NamedRange): string {
  let length = 0;
  while (length < gte.length && gte[length] === lt[length]) length++;
  // The keys from `ab` up to `ac` share the `b` too.
  const isNext = lt.length === length + 1 && lt.charCodeAt(length) === gte.charCodeAt(length) + 1;
  return gte.slice(0, isNext ? length + 1 : length);
}
