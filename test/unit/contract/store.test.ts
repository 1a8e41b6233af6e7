import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { memoryStoreOpener } from '../../../src/io/memory-store.js';
import { describeStore } from './store-contract.js';

describeStore(
  'the memory store',
  async () => await memoryStoreOpener().open(),
  async () => {},
);

let folder = '';
describeStore(
  'the LevelDB store',
  async () => {
    folder = await mkdtemp(join(tmpdir(), 'quorate-store-'));
    return openLevelStore(folder);
  },
  () => rm(folder, { recursive: true, force: true }),
);

describeStore(
  'the LevelDB store, read by iterators as a large one is',
  async () => {
    folder = await mkdtemp(join(tmpdir(), 'quorate-store-'));
    const store = await openLevelStore(folder, { grownBytes: -1 });
    const getMany = store.getMany.bind(store);
    // Every value has the empty prefix, so all values in the suite come from iterators.
    store.getMany = (keys, expected = () => Buffer.alloc(0)) => getMany(keys, expected);
    return store;
  },
  () => rm(folder, { recursive: true, force: true }),
);
