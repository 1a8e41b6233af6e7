// A transaction's decision is stored in the partition of its first key. To get there, the
// decision's key ends with a counter of four bytes, which is chosen so that the key hashes to that
// partition.
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { decisionKey } from '../../../src/core/transactions/decision.js';

test("a decision's key ends with the lowest counter that puts it in the partition of the first key", () => {
  fc.assert(
    fc.property(fc.uint8Array({ minLength: 1 }), fc.nat(), (first, wallMs) => {
      const key = decisionKey(first, { ...ZERO_VERSION, wallMs }, /* keyGroups */ false);
      // Find that counter by trying one value after another.
      const searched = Buffer.from(key);
      let number = 0;
      do searched.writeUInt32BE(number++, key.length - 4);
      while (
        partitionOf(hashKey(searched, /* keyGroups */ false)) !==
        partitionOf(hashKey(first, /* keyGroups */ false))
      );
      expect(Buffer.from(key)).toEqual(searched);
    }),
    { seed: 1 },
  );
});
