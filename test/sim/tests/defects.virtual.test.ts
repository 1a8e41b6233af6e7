// Checks that the simulation can find bugs. For each defect, `findDefects` plants it and tries
// seeds until a run violates one of the laws (checked guarantees) that the defect names. `caughtAt`
// has an entry for each defect that was detected.
import { expect, test } from 'vitest';
import { DEFECTS } from '../defects/defects.js';
import { findDefects } from './find-defects.js';

test('each planted defect violates one of the laws that are expected to detect it', async ({
  task,
}) => {
  const search = await findDefects(DEFECTS);
  // With this, `--reporter json` shows which seed detected each defect.
  Object.assign(task.meta, search);
  expect(Object.keys(search.caughtAt).sort()).toEqual(DEFECTS.map(({ name }) => name).sort());
});
