import { SMALL_BYTES } from '../../core/byte-budget.js';
import { copyBytes } from '../../core/bytes.js';
import { headerOf, isIntact } from '../../core/records/record.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { GroupKeyState } from './group-key-state.js';
import { CORRUPT, describeStoreError, refused } from '../failure.js';
import { recordKey } from '../store/layout.js';
import { lookUp } from '../store/lookup.js';
import type { KnownRecords } from './known-records.js';

/**
 * Reads the current record of each key in a batch of writes. Sets the key's `stored` to the record,
 * or its `failure` if the record is unreadable or corrupt. Large records are read a few at a time,
 * and only their headers (digest, flags and version) are kept. Returns the number of corrupt
 * records.
 */
export async function lookUpGroupKeys(
  store: Store,
  keys: readonly GroupKeyState[],
  knownRecords: KnownRecords,
): Promise<number> {
  let corruptCount = 0;
  let start = 0;
  while (start < keys.length) {
    // Take as many keys as fit in the memory limit of one store read.
    const end = knownRecords.findReadEnd(keys, start, keys.length);
    corruptCount += await lookUpChunk(store, keys.slice(start, end), knownRecords);
    start = end;
  }
  return corruptCount;
}

async function lookUpChunk(
  store: Store,
  keys: readonly GroupKeyState[],
  knownRecords: KnownRecords,
): Promise<number> {
  let corruptCount = 0;
  const found = await lookUp(
    store,
    keys.map(({ key }) => recordKey(key)),
  );
  for (let i = 0; i < keys.length; i++) {
    const keyState = keys[i] as GroupKeyState;
    const record = found[i];
    if (record instanceof StoreError) {
      keyState.failure = refused('STORE_FAILED', describeStoreError(record));
    } else if (record !== undefined && !isIntact(keyState.keyHash, record)) {
      keyState.failure = CORRUPT;
      corruptCount += 1;
      knownRecords.markCorrupt(keyState.key, keyState.keyHash);
    } else {
      keyState.stored = record;
      if (record === undefined || record.length <= SMALL_BYTES) continue;
      keyState.stored = copyBytes(headerOf(record));
      keyState.storedBytes = record.length;
    }
  }
  return corruptCount;
}
