import fc from 'fast-check';
import { expect, test } from 'vitest';
import { AcknowledgedPrefix } from '../../../cli/commands/import/acknowledged-prefix.js';

/** The records that an earlier run of the import has finished. */
const EARLIER_RECORDS = 5;
const RECORD_BYTES = 10;

test('the prefix ends before the first record that is not done, in whatever order records end', () => {
  fc.assert(
    fc.property(
      fc.nat(30).chain((count) =>
        fc.shuffledSubarray(
          Array.from({ length: count }, (_, index) => index),
          { minLength: count },
        ),
      ),
      (order) => {
        const prefix = new AcknowledgedPrefix(EARLIER_RECORDS, EARLIER_RECORDS * RECORD_BYTES);
        const done = new Set<number>();
        for (const index of order) {
          const endByte = (EARLIER_RECORDS + index + 1) * RECORD_BYTES;
          prefix.markDone(EARLIER_RECORDS + index, endByte);
          done.add(index);
          let expected = 0;
          while (done.has(expected)) expected++;
          expect(prefix.records).toBe(EARLIER_RECORDS + expected);
          expect(prefix.byte).toBe((EARLIER_RECORDS + expected) * RECORD_BYTES);
        }
      },
    ),
    { seed: 5, numRuns: 200 },
  );
});
