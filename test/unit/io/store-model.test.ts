import { test } from 'vitest';
import { runAgainstModel } from './store-model.js';

test.each([
  ['gets', 150],
  ['iterators', 50],
] as const)('by %s, LevelDB reads as a map does, whatever is open or under way', (readsBy, steps) =>
  runAgainstModel(5, steps, readsBy),
);
