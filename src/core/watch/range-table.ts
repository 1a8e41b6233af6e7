// An index of watched key ranges, with which a node finds the watches that a changed key belongs
// to.

/**
 * Converts a key to a string with one character for each byte. Such strings sort like their keys.
 */
export function toKeyString(key: Uint8Array): string {
  // For a short key, making a Buffer costs more than the conversion.
  if (key.length <= 64) return Reflect.apply(String.fromCharCode, undefined, key) as string;
  return Buffer.from(key.buffer, key.byteOffset, key.length).toString('latin1');
}

/**
 * The keys from `gte` up to `lt`, as converted by {@link toKeyString}. An empty `lt` means no upper
 * bound.
 */
export interface KeyStringRange {
  readonly gte: string;
  readonly lt: string;
}

export function isInRange(keyString: string, { gte, lt }: KeyStringRange): boolean {
  return keyString >= gte && (lt === '' || keyString < lt);
}

/**
 * Finds the ranges that contain a key.
 *
 * A watch removes and re-adds its range for every page of changes, so a sorted list would be
 * costly. Instead, ranges are indexed by the prefix that all their keys share. A search takes one
 * lookup for each distinct prefix length.
 */
export class RangeTable<R extends KeyStringRange> {
  /** The ranges, by the length of their common prefix, and then by that prefix. */
  readonly #byLength = new Map<number, Map<string, Set<R>>>();

  get isEmpty(): boolean {
    return this.#byLength.size === 0;
  }

  add(range: R): void {
    const prefix = findCommonPrefix(range);
    const byPrefix = this.#byLength.get(prefix.length) ?? new Map<string, Set<R>>();
    this.#byLength.set(prefix.length, byPrefix);
    byPrefix.set(prefix, (byPrefix.get(prefix) ?? new Set<R>()).add(range));
  }

  delete(range: R): void {
    const prefix = findCommonPrefix(range);
    const byPrefix = this.#byLength.get(prefix.length);
    const ranges = byPrefix?.get(prefix);
    ranges?.delete(range);
    if (ranges?.size === 0) byPrefix?.delete(prefix);
    if (byPrefix?.size === 0) this.#byLength.delete(prefix.length);
  }

  /** Calls `visit` for each range that contains the key. `visit` may delete its range. */
  forEachContaining(keyString: string, visit: (range: R) => void): void {
    this.some(keyString, (range) => {
      visit(range);
      return false;
    });
  }

  /** Whether any range that contains the key passes `test`. */
  some(keyString: string, test: (range: R) => boolean): boolean {
    for (const [length, byPrefix] of this.#byLength) {
      const ranges = byPrefix.get(keyString.slice(0, length));
      if (ranges === undefined) continue;
      for (const range of ranges) if (isInRange(keyString, range) && test(range)) return true;
    }
    return false;
  }
}

/** Returns a prefix that all keys in the range share. */
function findCommonPrefix({ gte, lt }: KeyStringRange): string {
  let length = 0;
  while (length < gte.length && gte[length] === lt[length]) length++;
  // The keys from `ab` up to but excluding `ac` all start with `ab`, not just with `a`.
  const endsAtNextPrefix =
    lt.length === length + 1 && lt.charCodeAt(length) === gte.charCodeAt(length) + 1;
  return gte.slice(0, endsAtNextPrefix ? length + 1 : length);
}
