import { BLOCK_CACHE_SHARDS, maxReads, type MemoryPlan } from '../../core/memory-plan.js';
import type { ReadLimits } from '../../io/ports/store.js';
import type { KeyIndex } from '../cache/key-index.js';
import { isRecordKey, userKeyOf } from '../store/layout.js';

/**
 * Derives two limits for the store from the record sizes in the key index: how many reads may run
 * at once (`maxReads`), and whether a read's records are small enough to be put in LevelDB's block
 * cache (`fitsCache`). That cache is split into shards, and a record must fit in one shard.
 * `getIndex` returns undefined while the store opens, because the index does not exist yet.
 */
export function createReadLimits(
  plan: MemoryPlan,
  getIndex: () => KeyIndex | undefined,
): ReadLimits {
  const shardBytes = plan.blockCacheBytes / BLOCK_CACHE_SHARDS;
  return {
    maxReads: () => maxReads(plan, getIndex()?.maxEntryBytes ?? 0),
    fitsCache(keys) {
      const index = getIndex();
      if (index === undefined || index.maxEntryBytes <= shardBytes) return true;
      // Some record is too large, so a record of unknown size counts as too large as well.
      return keys.every(
        (key) => !isRecordKey(key) || (index.recordSize(userKeyOf(key)) ?? Infinity) <= shardBytes,
      );
    },
  };
}
