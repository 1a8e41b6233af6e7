import { test } from 'vitest';
import { runAgainstModel } from '../../unit/io/store-model.js';

test.each([
  ['gets', 2],
  ['gets', 3],
  ['iterators', 4],
] as const)(
  'a store that reads with %s returns what a map would, during concurrent operations (seed %i)',
  // Each run applies 1,500 random steps to both LevelDB and an in-memory model.
  (readsBy, seed) => runAgainstModel(seed, 1_500, readsBy),
);
