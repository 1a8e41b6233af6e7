import { test } from 'vitest';
import { runAgainstModel } from '../../unit/io/store-model.js';

test.each([
  ['gets', 2],
  ['gets', 3],
  ['iterators', 4],
] as const)(
  'by %s, LevelDB reads as a map does, whatever is open or under way (seed %i)',
  (readsBy, seed) => runAgainstModel(seed, 1_500, readsBy),
);
