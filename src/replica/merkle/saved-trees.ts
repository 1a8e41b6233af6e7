// Saves a replica's Merkle trees at a clean shutdown and loads them at the next start, which then
// does not have to rebuild them from every record.

import { encodeUint48 } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import {
  addPartition,
  emptyPartitionSet,
  listPartitions,
} from '../../core/cluster/partition-set.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { StoreError, type Store, type StoreBatch } from '../../io/ports/store.js';
import { readMeta, seal, treeKey, TREES_KEY } from '../store/meta.js';
import type { Trees } from './trees.js';

const COUNTER_BYTES = 6;

/**
 * Adds the trees to the batch that marks a clean shutdown. Trees that are still being rebuilt are
 * not saved. Each entry has a checksum, and the commit counter (the number of the last batch) ties
 * all entries to the state that they describe.
 */
export function saveTrees(batch: StoreBatch, trees: Trees, commitCounter: number): void {
  if (!trees.ready) {
    batch.del(TREES_KEY);
    return;
  }
  const partitions = emptyPartitionSet();
  for (let partition = 0; partition < PARTITIONS; partition++) {
    const saved = trees.save(partition);
    if (saved === undefined) continue;
    addPartition(partitions, partition);
    batch.put(treeKey(partition), seal(treeKey(partition), saved));
  }
  // `TREES_KEY` holds the commit counter and the set of saved partitions. `seal` adds the checksum.
  batch.put(TREES_KEY, seal(TREES_KEY, Buffer.concat([encodeUint48(commitCounter), partitions])));
}

/**
 * Fills the empty `trees` with those saved at this commit. Returns false if they are absent or
 * corrupt.
 */
export async function loadTrees(
  store: Store,
  trees: Trees,
  commitCounter: number,
): Promise<boolean> {
  try {
    const saved = await readMeta(store, TREES_KEY);
    if (saved === undefined) return false;
    if (!saved.subarray(0, COUNTER_BYTES).equals(encodeUint48(commitCounter))) return false;
    const partitions = saved.subarray(COUNTER_BYTES);
    for (const partition of listPartitions(partitions)) {
      const tree = await readMeta(store, treeKey(partition));
      if (tree === undefined) return false;
      trees.load(partition, tree);
    }
    trees.markReady();
    return true;
  } catch (error) {
    // The saved trees are corrupt. They are only an optimization, so let them be recomputed.
    if (error instanceof StoreError || error instanceof KvError) return false;
    throw error;
  }
}
