import { expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { callLike } from '../../sim/defects/wrap.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { checkQueue } from './queue-law.js';

test('without faults each job runs once, or until it is a dead letter', async () => {
  expect(await checkQueue({ seed: 1, faults: 0 })).toEqual([]);
});

test.each([1, 2])('through faults each job is handled or dead: seed %i', async (seed) => {
  expect(await checkQueue({ seed, faults: 5 })).toEqual([]);
});

test.each([0, 5])('the same holds beside remote workers, with %i faults', async (faults) => {
  expect(await checkQueue({ seed: 3, faults, hasRemoteWorkers: true })).toEqual([]);
});

test('the law sees workers that claim without a condition', async () => {
  letDefectPassAssertions();
  const violations = await checkQueue({
    seed: 1,
    faults: 0,
    send: (call, link) => link.send(callLike(call, { options: { expect: NO_BYTES } })),
  });
  expect(violations.map(({ problem }) => problem)).toContain('has run 2 times');
});
