import { expect, test } from 'vitest';
import { kvctl } from '../../support/kvctl.js';
import { sharedStore } from '../../support/shared-store.js';

const at = sharedStore();
const TRUNCATED = '[{"key":"a","value":"1"},{"key":';

test.each([
  [['import', '-'], TRUNCATED, 'unknown'],
  [['import', '-', '--dry-run'], TRUNCATED, 'none'],
  [['import', '-'], '[{"key":', 'none'],
  [['del', 'a', ''], '', 'unknown'],
  [['del', '', 'a'], '', 'none'],
])('kvctl %j with the input %j fails with the outcome %s', async (args, input, outcome) => {
  const options = { endpoints: [at.store.endpoints], input };
  const { stderr } = await kvctl([...args, '-o', 'json', '--timeout', '40s'], options);
  expect(stderr).toContain(`"outcome":"${outcome}"`);
  expect(stderr).not.toMatch(/"unknown".*Nothing was changed/);
});
