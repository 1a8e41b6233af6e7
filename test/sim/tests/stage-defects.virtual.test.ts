import { expect, test } from 'vitest';
import { STAGE_DEFECTS } from '../defects/stage-defects.js';
import { findDefects } from './find-defects.js';

test('the checker of the simulation sees the defects of stages', async ({ task }) => {
  const search = await findDefects(STAGE_DEFECTS);
  Object.assign(task.meta, search);
  expect(Object.keys(search.caughtAt).sort()).toEqual(STAGE_DEFECTS.map(({ name }) => name).sort());
});
