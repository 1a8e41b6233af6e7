import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { decisionKey } from '../../../src/core/transactions/decision.js';

test('the key of a decision ends with the lowest number that puts it beside the first key', () => {
  fc.assert(
    fc.property(fc.uint8Array({ minLength: 1 }), fc.nat(), (first, wallMs) => {
      const key = decisionKey(first, { ...ZERO_VERSION, wallMs });
      const searched = Buffer.from(key);
      let number = 0;
      do searched.writeUInt32BE(number++, key.length - 4);
      while (partitionOf(hash32(searched)) !== partitionOf(hash32(first)));
      expect(Buffer.from(key)).toEqual(searched);
    }),
    { seed: 1 },
  );
});
