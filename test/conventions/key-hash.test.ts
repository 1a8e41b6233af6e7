import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { listFiles } from './source-tree.js';

// A key's hash depends on whether the cluster has key groups. The branded type `KeyHash` forces all
// code to get it from `hashKey`, unless a cast bypasses the type.
test('only the file that defines hashKey casts a value to KeyHash', () => {
  const casting = ['src', 'cli', 'cluster']
    .flatMap(listFiles)
    .filter((path) => /\bas KeyHash\b/.test(readFileSync(join(ROOT, path), 'utf8')));
  expect(casting).toEqual(['src/core/cluster/key-groups.ts']);
});
