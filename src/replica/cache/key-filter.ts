/**
 * A Bloom filter (Bloom 1970) over keys that are given as two 32-bit hashes. It always reports a
 * key that was added. It reports 1 % of the others if it has 16 bits for each key, and 5 % with 8.
 *
 * One hash chooses a word, and the other four bits in it. So a key costs one access to memory, and
 * a filter with few keys takes few pages of it.
 */
export class KeyFilter {
  #words: Int32Array | undefined;

  constructor(private readonly bytes: number) {}

  add(wordHash: number, bitsHash: number): void {
    const words = (this.#words ??= new Int32Array(Math.ceil(this.bytes / 4)));
    const at = (wordHash >>> 1) % words.length;
    words[at] = (words[at] as number) | bitsOf(bitsHash);
  }

  /** False if no key with these hashes was added. */
  mayHave(wordHash: number, bitsHash: number): boolean {
    const words = this.#words;
    if (words === undefined) return false;
    return (~(words[(wordHash >>> 1) % words.length] as number) & bitsOf(bitsHash)) === 0;
  }

  clear(): void {
    this.#words = undefined;
  }
}

/** A shift uses the lowest five bits of its count. */
function bitsOf(hash: number): number {
  return (1 << hash) | (1 << (hash >>> 5)) | (1 << (hash >>> 10)) | (1 << (hash >>> 15));
}
