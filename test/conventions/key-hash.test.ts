import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { listFiles } from './source-tree.js';

test('only hashKey makes a KeyHash', () => {
  const casting = ['src', 'cli', 'cluster']
    .flatMap(listFiles)
    .filter((path) => /\bas KeyHash\b/.test(readFileSync(join(ROOT, path), 'utf8')));
  expect(casting).toEqual(['src/core/cluster/key-groups.ts']);
});
