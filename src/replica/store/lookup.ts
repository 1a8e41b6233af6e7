import { SMALL_BYTES } from '../../core/byte-budget.js';
import { copyOf } from '../../core/bytes.js';
import { headerOf, isIntact } from '../../core/records/record.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { HeldKey } from '../commit/held-key.js';
import { CORRUPT, describeStoreError, refused } from '../failure.js';

/** What the store has for a key: its bytes, nothing, or the error of reading it. */
export type Lookup = Uint8Array | undefined | StoreError;

/**
 * Reads all `keys` at once. If one block of a file is damaged, LevelDB fails the whole read. Then
 * each key is read separately, so that only the damaged ones are lost.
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

interface Known {
  endOfRead(keys: readonly HeldKey[], start: number, last: number): number;
  foundCorrupt(key: Uint8Array, keyHash: number): void;
}

/**
 * Looks up what is on disk for these keys. Large records are read a few at a time, and only their
 * headers are kept. Returns how many records are damaged.
 */
export async function lookUpHeld(
  store: Store,
  keys: readonly HeldKey[],
  known: Known,
): Promise<number> {
  let corrupt = 0;
  for (let start = 0, end: number; start < keys.length; start = end) {
    end = known.endOfRead(keys, start, keys.length);
    corrupt += await lookUpAtOnce(store, keys.slice(start, end), known);
  }
  return corrupt;
}

async function lookUpAtOnce(store: Store, keys: readonly HeldKey[], known: Known): Promise<number> {
  let corrupt = 0;
  const found = await lookUp(
    store,
    keys.map((held) => held.storeKey),
  );
  for (let i = 0; i < keys.length; i++) {
    const held = keys[i] as HeldKey;
    const record = found[i];
    if (record instanceof StoreError) {
      held.failure = refused('STORE_FAILED', describeStoreError(record));
    } else if (record !== undefined && !isIntact(held.keyHash, record)) {
      held.failure = CORRUPT;
      corrupt += 1;
      known.foundCorrupt(held.key, held.keyHash);
    } else {
      held.stored = record;
      if (record === undefined || record.length <= SMALL_BYTES) continue;
      held.stored = copyOf(headerOf(record));
      held.storedBytes = record.length;
    }
  }
  return corrupt;
}
