// Shows that the randomized simulation would notice bugs in staged commits. `findDefects` plants
// each defect, and tries one seed after another until a *law* (a check of the run's history) fails.
// `caughtAt` maps the name of each defect that was caught to that seed.

import { expect, test } from 'vitest';
import { STAGE_DEFECTS } from '../defects/stage-defects.js';
import { findDefects } from './find-defects.js';

test("each planted defect of staged commits breaks one of the simulation's laws", async ({
  task,
}) => {
  const search = await findDefects(STAGE_DEFECTS);
  // The test report shows the seed that caught each defect.
  Object.assign(task.meta, search);
  expect(Object.keys(search.caughtAt).sort()).toEqual(STAGE_DEFECTS.map(({ name }) => name).sort());
});
