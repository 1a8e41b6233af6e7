// Batched point reads from LevelDB that tolerate corruption: an unreadable key fails alone, instead
// of failing the whole batch.

import { SMALL_BYTES } from '../../core/byte-budget.js';
import { copyBytes } from '../../core/bytes.js';
import { headerOf, isIntact } from '../../core/records/record.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { GroupKeyState } from '../commit/group-key-state.js';
import { CORRUPT, describeStoreError, refused } from '../failure.js';

/** The result of reading one key: its value, undefined if it is absent, or the read error. */
export type Lookup = Uint8Array | undefined | StoreError;

/**
 * Reads all `keys` at once. If one block of a file is damaged, LevelDB fails the whole read. Each
 * key is then read separately, so that only the damaged ones fail.
 */
export async function lookUp(store: Store, keys: readonly Uint8Array[]): Promise<Lookup[]> {
  try {
    return await store.getMany(keys);
  } catch (error) {
    if (!(error instanceof StoreError)) throw error;
  }
  const found: Lookup[] = [];
  for (const key of keys) {
    try {
      found.push(await store.get(key));
    } catch (error) {
      if (!(error instanceof StoreError)) throw error;
      found.push(error);
    }
  }
  return found;
}

/**
 * The methods that a lookup needs from `KnownRecords`, the replica's in-memory view of its records.
 */
interface LookupDeps {
  /**
   * Returns the exclusive end index, at most `limit`, of the keys from `start` that one read can
   * fetch within its memory budget.
   */
  findReadEnd(keys: readonly GroupKeyState[], start: number, limit: number): number;
  /** Marks the key for repair from other replicas. */
  markCorrupt(key: Uint8Array, keyHash: number): void;
}

/**
 * Reads the current record of each key in a batch of writes. Sets the key's `stored` to the record,
 * or its `failure` if the record is unreadable or corrupt. Large records are read a few at a time,
 * and only their headers (digest, flags and version) are kept. Returns the number of corrupt
 * records.
 */
export async function lookUpGroupKeys(
  store: Store,
  keys: readonly GroupKeyState[],
  knownRecords: LookupDeps,
): Promise<number> {
  let corruptCount = 0;
  let start = 0;
  while (start < keys.length) {
    const end = knownRecords.findReadEnd(keys, start, keys.length);
    corruptCount += await lookUpChunk(store, keys.slice(start, end), knownRecords);
    start = end;
  }
  return corruptCount;
}

async function lookUpChunk(
  store: Store,
  keys: readonly GroupKeyState[],
  knownRecords: LookupDeps,
): Promise<number> {
  let corruptCount = 0;
  const found = await lookUp(
    store,
    keys.map((keyState) => keyState.storeKey),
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
