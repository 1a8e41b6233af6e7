import { expect, test } from 'vitest';
import { hash32 } from '../../../src/core/records/hash.js';
import { KeyFilter } from '../../../src/replica/cache/key-filter.js';

/** The two hashes of a key that the Bloom filter takes, made with the seeds 1 and 2. */
const hashesOf = (name: string) =>
  [hash32(Buffer.from(name), 1), hash32(Buffer.from(name), 2)] as const;

test.each([
  [16, 1],
  [8, 5],
])(
  'with %i bits per key, the filter reports all its keys, and under %i percent of other keys',
  (bits, percent) => {
    const numbers = Array.from({ length: 20_000 }, (_, i) => i);
    const filter = new KeyFilter((numbers.length * bits) / 8);
    for (const i of numbers) filter.add(...hashesOf(`in/${i}`));
    expect(numbers.every((i) => filter.mayHave(...hashesOf(`in/${i}`)))).toBe(true);
    const wrong = numbers.filter((i) => filter.mayHave(...hashesOf(`out/${i}`)));
    expect((100 * wrong.length) / numbers.length).toBeLessThan(percent);
  },
);
