// Batched point reads from LevelDB that tolerate corruption: an unreadable key fails alone, instead
// of failing the whole batch.

import { StoreError, type Store } from '../../io/ports/store.js';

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
