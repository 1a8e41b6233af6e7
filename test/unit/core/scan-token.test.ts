// A scan token holds the key at which a scan continues. It is valid only in its *scope*: the same
// cluster, range and direction. An empty `lt` means that the range has no upper bound.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { decodeScanToken, encodeScanToken } from '../../../src/core/scans/scan-token.js';

const keys = fc.uint8Array({ minLength: 1, maxLength: 20 });
const bounds = fc.uint8Array({ maxLength: 6 });
const scopes = fc.record({
  clusterId: fc.constantFrom('alpha', 'beta', ''),
  gte: bounds,
  lt: bounds,
  reverse: fc.boolean(),
});

test('a token returns its key in the scope that it was made for, if the key is in the range', () => {
  fc.assert(
    fc.property(scopes, keys, (scope, key) => {
      const { gte, lt } = scope;
      const isInside =
        Buffer.compare(key, gte) >= 0 && (lt.length === 0 || Buffer.compare(key, lt) < 0);
      expect(decodeScanToken(scope, encodeScanToken(scope, key))).toEqual(
        isInside ? key : undefined,
      );
    }),
    { seed: 12 },
  );
});

test('a token is refused by every other scope', () => {
  fc.assert(
    fc.property(scopes, scopes, keys, (scope, other, key) => {
      const same = JSON.stringify(scope) === JSON.stringify(other);
      fc.pre(!same);
      expect(decodeScanToken(other, encodeScanToken(scope, key))).toBeUndefined();
    }),
    { seed: 13 },
  );
});

test('a token that was changed, shortened or invented is refused', () => {
  fc.assert(
    fc.property(
      scopes,
      keys,
      fc.nat(),
      fc.integer({ min: 1, max: 255 }),
      (scope, key, at, flippedBits) => {
        const token = encodeScanToken(scope, key);
        const changed = Uint8Array.from(token);
        const place = at % token.length;
        changed[place] = (changed[place] as number) ^ flippedBits;
        expect(decodeScanToken(scope, changed)).toBeUndefined();
        expect(decodeScanToken(scope, token.subarray(0, at % token.length))).toBeUndefined();
        expect(decodeScanToken(scope, key)).toBeUndefined();
      },
    ),
    { seed: 14 },
  );
});
