// Preloaded into the nodes by `--large-store`. A chaos run writes too little for a large store, and
// its few keys stay in the record cache. This sends its reads down the path of a large store.

import { LevelStore } from '../../../src/io/level/level-store.js';
import { RecordRing } from '../../../src/replica/cache/record-ring.js';

LevelStore.prototype.isLarge = () => true;
RecordRing.prototype.add = () => {};
