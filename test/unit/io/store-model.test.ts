// Runs random operations on a LevelDB store and on a map, and compares the results. The store reads
// single keys either with LevelDB's `get`, or with iterators, as a large store does.

import { test } from 'vitest';
import { runAgainstModel } from './store-model.js';

const SEED = 5;

test.each([
  { readsBy: 'gets', steps: 150 },
  { readsBy: 'iterators', steps: 50 },
] as const)(
  'reads by $readsBy agree with a map, whichever cursors, views and compactions are open',
  ({ readsBy, steps }) => runAgainstModel(SEED, steps, readsBy),
);
