import fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  compareIncarnations,
  INCARNATION_BYTES,
  INCARNATION_NONCE_BYTES,
  nextIncarnation,
} from '../../../src/core/cluster/incarnation.js';

/** An incarnation consists of a wall time and a random nonce. */
const wallMs = fc.integer({ min: 0, max: 2 ** 47 });
const nonce = fc.uint8Array({
  minLength: INCARNATION_NONCE_BYTES,
  maxLength: INCARNATION_NONCE_BYTES,
});

test('a new incarnation is later than the one before it, even if the clock went back', () => {
  fc.assert(
    fc.property(wallMs, nonce, wallMs, nonce, (firstMs, a, secondMs, b) => {
      const first = nextIncarnation(undefined, firstMs, a);
      const second = nextIncarnation(first, secondMs, b);
      expect(second).toHaveLength(INCARNATION_BYTES);
      expect(compareIncarnations(second, first)).toBeGreaterThan(0);
      expect(compareIncarnations(first, second)).toBeLessThan(0);
      expect(compareIncarnations(first, first)).toBe(0);
    }),
    { seed: 3 },
  );
});
