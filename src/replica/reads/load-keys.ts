// Reads a block of keys from LevelDB into the sorted key cache (../cache/sorted-keys.ts).
// range-scan.ts decides when.

import { hashKey } from '../../core/cluster/key-groups.js';
import { compareKeys, isBelow } from '../../core/scans/key-range.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import { MAX_KEY_BYTES } from '../cache/fingerprint.js';
import type { KeyRange, LoadedKeys } from '../cache/sorted-keys.js';
import type { KnownRecords } from '../commit/known-records.js';
import { KeyCursor } from './key-cursor.js';
import { MAX_READ_BYTES } from './page-filler.js';

/** The first read of a load is short, because the records may be large. */
const FIRST_READ_KEYS = 32;
/** Each further read multiplies the total number of keys by this. */
const GROWTH_FACTOR = 4;
/**
 * A load stops at this many keys or bytes of keys, or when the keys' records reach
 * `MAX_READ_BYTES`.
 */
const MAX_KEYS = 1_024;
const MAX_BLOCK_BYTES = 64 * 1024;
/**
 * Even if the scan needs fewer keys, a load reads ahead for later scans, until it has this many
 * keys or this many bytes of records.
 */
const READ_AHEAD_KEYS = 128;
const READ_AHEAD_BYTES = 32 * 1024;

/**
 * Loads a block that begins at the start of `range`, with up to `wantedKeys` of the range's keys,
 * or more by reading ahead. On any sign of corruption it loads nothing, and reports nothing: the
 * scan then reads the records itself, and finds the corruption if it lies within its range.
 */
export async function loadKeys(
  store: Store,
  knownRecords: KnownRecords,
  range: KeyRange,
  wantedKeys: number,
): Promise<void> {
  try {
    // `gap` is the uncached range from the start of `range` to the next cached block.
    await knownRecords.sortedKeys.load(range, async (gap) => {
      const cursor = new KeyCursor(store, knownRecords.index, gap);
      try {
        return await readKeys(cursor, knownRecords, range, wantedKeys);
      } finally {
        await cursor.close();
      }
    });
  } catch (error) {
    if (!(error instanceof StoreError)) throw error;
  }
}

/** Reads keys in growing batches. Returns undefined if one of them appears to be corrupt. */
async function readKeys(
  cursor: KeyCursor,
  knownRecords: KnownRecords,
  range: KeyRange,
  wantedKeys: number,
): Promise<LoadedKeys | undefined> {
  const keys: Uint8Array[] = [];
  let keyBytes = 0;
  let recordBytes = 0;
  while (keys.length < MAX_KEYS && keyBytes < MAX_BLOCK_BYTES && recordBytes < MAX_READ_BYTES) {
    const targetKeyCount = Math.min(
      Math.max(GROWTH_FACTOR * keys.length, FIRST_READ_KEYS),
      MAX_KEYS,
    );
    const batch = await cursor.next(targetKeyCount - keys.length);
    // The cursor returns undefined if the keys are out of order.
    if (batch === undefined) return undefined;
    if (batch.length === 0) return { keys, isComplete: true };
    for (const key of batch) {
      if (key.length > MAX_KEY_BYTES) return undefined;
      const bytes = knownRecords.index.recordSize(key);
      // A key that the index knows to be absent is corrupt, or has just been removed.
      if (bytes === undefined && knownRecords.isAbsent(key, hashKey(key, knownRecords.keyGroups)))
        return undefined;
      keys.push(key);
      keyBytes += key.length;
      recordBytes += key.length + (bytes ?? 0);
    }
    const lastKey = keys.at(-1) as Uint8Array;
    const isInRange = compareKeys(lastKey, range.gte) >= 0 && isBelow(lastKey, range.lt);
    // Continue while the scan needs more keys, and after that until the read-ahead is complete.
    if (isInRange && keys.length < wantedKeys) continue;
    if (keys.length >= READ_AHEAD_KEYS || recordBytes >= READ_AHEAD_BYTES) break;
  }
  return { keys, isComplete: false };
}
