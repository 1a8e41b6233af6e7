import { toHex, NO_BYTES } from '../../core/bytes.js';
import { findGroup } from '../../core/cluster/key-groups.js';
import { SEGMENTS } from '../../core/hash-tree.js';
import type { Store } from '../../io/ports/store.js';
import { userKeyOfEntry } from './layout.js';
import { readPage } from './segment-index.js';

const MIN_SAMPLE_KEYS = 500;

export interface PartitionSample {
  /** The size of the sample, including tombstones. */
  readonly keys: number;
  /** The most frequent key group, or empty if no key has one. */
  readonly group: Uint8Array;
  /** How many keys of the sample belong to `group`. */
  readonly groupKeys: number;
}

/**
 * Finds the most frequent key group in the first segments of a partition, without reading a value.
 * The hash of the whole key selects its segment, so whole segments are an unbiased sample.
 */
export async function samplePartition(store: Store, partition: number): Promise<PartitionSample> {
  // Each entry is from the segment index, which lists the keys of each segment.
  const { entries } = await readPage(store, partition, /* from */ 0, SEGMENTS, MIN_SAMPLE_KEYS);
  const counts = new Map<string, number>();
  let sample: PartitionSample = { keys: entries.length, group: NO_BYTES, groupKeys: 0 };
  for (const entry of entries) {
    const group = findGroup(userKeyOfEntry(entry));
    if (group === undefined) continue;
    const name = toHex(group);
    const groupKeys = (counts.get(name) ?? 0) + 1;
    counts.set(name, groupKeys);
    if (groupKeys > sample.groupKeys) sample = { keys: entries.length, group, groupKeys };
  }
  return sample;
}
