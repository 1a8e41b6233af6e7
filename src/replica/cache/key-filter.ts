/**
 * A Bloom filter (Bloom 1970) in which the key index (key-index.ts) records the keys that it has no
 * entry for. Callers pass each key as two 32-bit hashes. There are no false negatives. The false
 * positive rate is 1% with 16 bits per key, and 5% with 8.
 *
 * The first hash selects a word, and the second selects four bits in that word. A lookup therefore
 * costs one memory access, and a filter with few keys touches few memory pages.
 */
export class KeyFilter {
  /** Allocated when the first key is added. */
  #words: Int32Array | undefined;

  constructor(private readonly bytes: number) {}

  add(wordHash: number, bitsHash: number): void {
    const words = (this.#words ??= new Int32Array(
      Math.ceil(this.bytes / Int32Array.BYTES_PER_ELEMENT),
    ));
    // The shift makes the signed hash non-negative.
    const index = (wordHash >>> 1) % words.length;
    words[index] = (words[index] as number) | toBitMask(bitsHash);
  }

  /** Returns false only if no key with these hashes was added. */
  mayHave(wordHash: number, bitsHash: number): boolean {
    const words = this.#words;
    if (words === undefined) return false;
    return (~(words[(wordHash >>> 1) % words.length] as number) & toBitMask(bitsHash)) === 0;
  }

  clear(): void {
    this.#words = undefined;
  }
}

/**
 * Builds a mask of up to four bits, whose positions are four 5-bit fields of the hash. The fields
 * need no masking, because `1 << n` uses only the low five bits of `n`.
 */
function toBitMask(hash: number): number {
  return (1 << hash) | (1 << (hash >>> 5)) | (1 << (hash >>> 10)) | (1 << (hash >>> 15));
}
