// Helpers for ordering keys and for key ranges. A range runs from `gte`, inclusive, to `lt`,
// exclusive.

/**
 * Longer keys are compared with `Buffer.compare`. For shorter ones, the native call would cost more
 * than it saves.
 */
export const LONG_KEY_BYTES = 64;

/** Orders keys as the store does: by unsigned bytes, with a prefix before any longer key. */
export function compareKeys(a: Uint8Array, b: Uint8Array): number {
  const shared = Math.min(a.length, b.length);
  if (shared > LONG_KEY_BYTES) return Buffer.compare(a, b);
  for (let i = 0; i < shared; i++) {
    const difference = (a[i] as number) - (b[i] as number);
    if (difference !== 0) return difference;
  }
  return a.length - b.length;
}

/** Whether `key` is below the end of a range. An empty `lt` stands for no end. */
export function isBelow(key: Uint8Array, lt: Uint8Array): boolean {
  return lt.length === 0 || compareKeys(key, lt) < 0;
}

export interface RangeBounds {
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
}

export function isInRange(key: Uint8Array, { gte, lt }: RangeBounds): boolean {
  return compareKeys(key, gte) >= 0 && isBelow(key, lt);
}

export function hasPrefix(key: Uint8Array, prefix: Uint8Array): boolean {
  if (key.length < prefix.length) return false;
  for (let i = 0; i < prefix.length; i++) if (key[i] !== prefix[i]) return false;
  return true;
}

/** The next possible key: no key lies between `key` and this one. */
export function keyAfter(key: Uint8Array): Uint8Array {
  const after = new Uint8Array(key.length + 1);
  after.set(key);
  return after;
}

type DirectedRange = RangeBounds & { readonly reverse: boolean };

/** Returns the part of the range that follows `key` in scan direction. */
export function rangeAfter({ gte, lt, reverse }: DirectedRange, key: Uint8Array): DirectedRange {
  return reverse ? { gte, lt: key, reverse } : { gte: keyAfter(key), lt, reverse };
}

/**
 * The first key after all keys with this prefix. The keys with the prefix are those from `prefix`,
 * inclusive, to this key, exclusive. Undefined if the range has no end, because the prefix is
 * empty or has only 0xff bytes.
 */
export function prefixEnd(prefix: Uint8Array): Uint8Array | undefined {
  let length = prefix.length;
  while (length > 0 && prefix[length - 1] === 0xff) length--;
  if (length === 0) return undefined;
  // Copy the bytes: `slice` of a Buffer would share its memory.
  const end = new Uint8Array(prefix.subarray(0, length));
  end[length - 1] = (end[length - 1] as number) + 1;
  return end;
}

/**
 * Returns the index of the first of the sorted items whose key is at or above `key`, by binary
 * search.
 */
export function lowerBound<T>(
  items: readonly T[],
  key: Uint8Array,
  keyOf: (item: T) => Uint8Array,
) {
  let [low, high] = [0, items.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (compareKeys(keyOf(items[middle] as T), key) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}
