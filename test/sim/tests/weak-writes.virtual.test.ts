// The law `no-erased-writes`. In the workload `weak-writes`, each key gets a few writes at less than
// a majority, and many requests that change nothing. `around(Class, 'method', f)` replaces a method
// until the test ends, and passes `f` the original method, the arguments and the instance.

import { describe, expect, test } from 'vitest';
import { isPlainRecord } from '../../../src/core/records/record.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { around } from '../../features/transactions/interference.js';
import { termsOf } from '../defects/wrap.js';
import { findErasedWrites } from './weak-writes.js';

const SEEDS = 12;

/** Returns the laws that the first failing seed violates. */
async function findViolatedLaws(seeds: number): Promise<string[]> {
  for (let seed = 1; seed <= seeds; seed++) {
    const violations = await findErasedWrites(seed);
    if (violations.length > 0) return [...new Set(violations.map(({ law }) => law))];
  }
  return [];
}

test('no acknowledged write is erased while nodes crash, pause and are cut off', async () => {
  for (let seed = 1; seed <= SEEDS; seed++)
    expect(await findErasedWrites(seed), `seed ${seed}`).toEqual([]);
});

describe('a write is erased with the planted defect', () => {
  test('"a replica does not defend its write"', async () => {
    around(PromisedBallots, 'checkWrite', (check, [call, current]) =>
      check(
        call,
        current && isPlainRecord(current) && !isPlainRecord(call.record) ? undefined : current,
      ),
    );
    expect(await findViolatedLaws(20)).toEqual(['no-erased-writes']);
  });

  test('"an accept replaces every write that its record covers"', async () => {
    around(PromisedBallots, 'checkWrite', (check, [call, current]) =>
      check({ ...termsOf(call), replacesUpTo: undefined, onApplied() {} }, current),
    );
    expect(await findViolatedLaws(20)).toEqual(['no-erased-writes']);
  });
});
