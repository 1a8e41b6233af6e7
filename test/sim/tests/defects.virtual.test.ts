import { expect, test } from 'vitest';
import { DEFECTS } from '../defects/defects.js';
import { findDefects } from './find-defects.js';

test('the checker of the simulation sees every deliberate defect', async ({ task }) => {
  const search = await findDefects(DEFECTS);
  Object.assign(task.meta, search);
  expect(Object.keys(search.caughtAt).sort()).toEqual(DEFECTS.map(({ name }) => name).sort());
});
