// A randomized check of job queues. `checkQueue` runs workers and jobs, some of which fail, on a
// simulated cluster, and returns the violations that it finds. `faults` is how many times it kills,
// pauses or cuts off a worker or a node. *Remote* workers claim their jobs as the HTTP gateway does
// for its clients. The seeds are arbitrary.

import { expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { callLike } from '../../sim/defects/wrap.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { checkQueue } from './queue-law.js';

test('without faults, each job runs once, or is retried until it becomes a dead letter', async () => {
  expect(await checkQueue({ seed: 1, faults: 0 })).toEqual([]);
});

test.each([1, 2])(
  'with faults, each job succeeds or becomes a dead letter (seed %i)',
  async (seed) => {
    expect(await checkQueue({ seed, faults: 5 })).toEqual([]);
  },
);

test.each([0, 5])(
  'with remote workers and %i faults, each job succeeds or becomes a dead letter',
  async (faults) => {
    expect(await checkQueue({ seed: 3, faults, hasRemoteWorkers: true })).toEqual([]);
  },
);

test('with the planted defect that claims are unconditional, the check finds a job that ran twice', async () => {
  letDefectPassAssertions();
  const violations = await checkQueue({
    seed: 1,
    faults: 0,
    // A claim is a compare-and-set. This removes the condition from every call of the workers.
    send: (call, link) => link.send(callLike(call, { options: { expect: NO_BYTES } })),
  });
  expect(violations.map(({ problem }) => problem)).toContain('has run 2 times');
});
