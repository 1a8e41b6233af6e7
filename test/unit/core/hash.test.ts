// `writeHash64(bytes, from, seed, out, offset)` hashes `bytes` from index `from` on, and writes the
// 8-byte result to `out` at `offset`. `matchesHash64` takes the same arguments, and compares
// instead. Both run in WebAssembly, and copy a long input in chunks into its memory, `mem`.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import xxhash from 'xxhash-wasm';
import { mem } from '../../../src/core/generated/xxhash.js';
import { hash32, matchesHash64, writeHash64 } from '../../../src/core/records/hash.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

// From the authors of xxHash: the specification at
// https://github.com/Cyan4973/xxHash/blob/dev/doc/xxhash_spec.md and its sanity tests.
const VECTORS = [
  { text: '', hash32: 0x02cc5d05, hash64: 'ef46db3751d8e999' },
  { text: 'a', hash32: 0x550d7456, hash64: 'd24ec4f1a98c6e5b' },
  { text: 'abc', hash32: 0x32d153ff, hash64: '44bc2cf5ad770999' },
] as const;

describe('the hashes', () => {
  test.each(VECTORS)('of "$text" are those of xxHash', (vector) => {
    const bytes = Buffer.from(vector.text);
    expect(hash32(bytes)).toBe(vector.hash32);
    // The bytes before and after the hash must stay zero.
    const out = Buffer.alloc(10);
    writeHash64(bytes, 0, 0, out, 1);
    expect(out.toString('hex')).toBe(`00${vector.hash64}00`);
    expect(matchesHash64(bytes, 0, 0, out, 1)).toBe(true);
  });

  test('of 32 bits are those of the library xxhash-wasm, for every length and seed', async () => {
    const library = await xxhash();
    const bytes = fc.uint8Array({ maxLength: 200 });
    const seed = fc.oneof(
      fc.nat(0xffffffff),
      fc.constantFrom(0, 0x7fffffff, 0x80000000, 0xffffffff),
    );
    fc.assert(
      fc.property(bytes, seed, (text, hashSeed) => {
        expect(hash32(text, hashSeed)).toBe(library.h32Raw(text, hashSeed));
      }),
      { numRuns: 2_000, seed: 1 },
    );
  });

  test('of 64 bits are those of the library xxhash-wasm, from any offset, also when the input outgrows the memory', async () => {
    const library = await xxhash();
    const bytes = fc.oneof(
      fc.uint8Array({ minLength: 1, maxLength: 300 }),
      fc.nat(150_000).map((length) => Buffer.alloc(length + 1, length)),
    );
    fc.assert(
      fc.property(bytes, fc.nat(), fc.nat(0xffffffff), (text, from, seed) => {
        const start = from % text.length;
        const out = Buffer.alloc(8);
        writeHash64(text, start, seed, out, 0);
        expect(out.readBigUInt64BE()).toBe(library.h64Raw(text.subarray(start), BigInt(seed)));
      }),
      { numRuns: 300, seed: 2 },
    );
  });

  test('of 64 bits are those of the library wherever the last chunk of a long input ends', async () => {
    const library = await xxhash();
    const all = Uint8Array.from({ length: 2 ** 21 + 70 }, (_, at) => Math.imul(at, at) >>> 7);
    const out = Buffer.alloc(8);
    for (const around of [2 ** 16, 2 ** 21]) {
      for (let length = around - 40; length < around + 70; length++) {
        for (const from of [0, 8, length - 32, length - 5, length]) {
          writeHash64(all.subarray(0, length), from, length, out, 0);
          expect(out.readBigUInt64BE()).toBe(
            library.h64Raw(all.subarray(from, length), BigInt(length)),
          );
        }
      }
    }
  });

  test('of a large value detach no buffer, which would make V8 discard its optimized code', () => {
    const { buffer } = mem;
    writeHash64(Buffer.alloc(3_000_000), 0, 0, Buffer.alloc(8), 0);
    // Growing the memory would detach its old buffer, whose length would become 0.
    expect(buffer.byteLength).toBeGreaterThan(0);
  });

  test('depend on the seed, up to the largest', () => {
    const bytes = Buffer.from('abc');
    const out = Buffer.alloc(8);
    writeHash64(bytes, 0, 0xffffffff, out, 0);
    expect(matchesHash64(bytes, 0, 0xffffffff, out, 0)).toBe(true);
    expect(matchesHash64(bytes, 0, 0, out, 0)).toBe(false);
    expect(hash32(bytes, 0xffffffff)).not.toBe(hash32(bytes));
  });

  test('of 64 bits match only if all eight bytes are equal', () => {
    const bytes = Buffer.from('abc');
    const out = Buffer.alloc(8);
    for (let at = 0; at < 8; at++) {
      writeHash64(bytes, 0, 0, out, 0);
      out[at] = (out[at] as number) ^ 1;
      expect(matchesHash64(bytes, 0, 0, out, 0)).toBe(false);
    }
  });

  test('of 64 bits detect differences that two seeded hashes of 32 bits would both miss', () => {
    // These differences are in two words of one lane, 16 bytes apart. In xxHash32 they cancel out
    // under about every other seed.
    const inverseOfPrime2 = 0xb6c92f47;
    const [first, second] = [Math.imul(inverseOfPrime2, 1 << 18), 1 << 31];
    const seeds = 256;
    let missed = 0;
    for (let seed = 0; seed < seeds; seed++) {
      const bytes = Buffer.alloc(64, seed);
      const changed = Buffer.from(bytes);
      changed.writeInt32LE((bytes.readInt32LE(0) + first) | 0, 0);
      changed.writeInt32LE((bytes.readInt32LE(16) + second) | 0, 16);
      if (hash32(bytes, seed) === hash32(changed, seed)) missed++;
      const out = Buffer.alloc(8);
      writeHash64(bytes, 0, seed, out, 0);
      expect(matchesHash64(changed, 0, seed, out, 0)).toBe(false);
    }
    expect(missed).toBeGreaterThan(seeds / 4);
  });
});
