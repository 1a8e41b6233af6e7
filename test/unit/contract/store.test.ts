// Runs the same tests on every implementation of the store.

import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { tempFolder } from '../../support/temp-folder.js';
import { describeStore } from './store-contract.js';

describeStore('the memory store', async () => await createMemoryStoreOpener().open());

describeStore('the LevelDB store', () => openLevelStore(tempFolder()));

describeStore('the LevelDB store, read by iterators as a large one is', async () => {
  // A store above `grownBytes` counts as large, so this one always does.
  const store = await openLevelStore(tempFolder(), { grownBytes: -1 });
  const getMany = store.getMany.bind(store);
  // Iterators are used only for values whose first bytes the caller can predict (`expected`). Every
  // value begins with the empty prefix, so all values in the suite come from iterators.
  store.getMany = (keys, expected = () => Buffer.alloc(0)) => getMany(keys, expected);
  return store;
});
