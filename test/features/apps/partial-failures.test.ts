// A command that fails halfway must not claim that nothing was changed. Its outcome is `none` only
// if it has written nothing, and otherwise `unknown`.

import { expect, test } from 'vitest';
import { kvctl } from '../../support/kvctl.js';
import { sharedStore } from '../../support/shared-store.js';

const shared = sharedStore();
const TRUNCATED_AFTER_ONE_ENTRY = '[{"key":"a","value":"1"},{"key":';

test.each([
  [['import', '-'], TRUNCATED_AFTER_ONE_ENTRY, 'unknown'],
  [['import', '-', '--dry-run'], TRUNCATED_AFTER_ONE_ENTRY, 'none'],
  [['import', '-'], '[{"key":', 'none'],
  // The empty key is invalid, so `del` fails when it gets there.
  [['del', 'a', ''], '', 'unknown'],
  [['del', '', 'a'], '', 'none'],
])('kvctl %j with the input %j fails with the outcome %s', async (args, input, outcome) => {
  const options = { endpoints: [shared.store.endpoints], input };
  const { stderr } = await kvctl([...args, '-o', 'json', '--timeout', '40s'], options);
  expect(stderr).toContain(`"outcome":"${outcome}"`);
  expect(stderr).not.toMatch(/"unknown".*Nothing was changed/);
});
