import { hasPartition, type PartitionSet } from '../../core/cluster/partition-set.js';
import { isReserved } from '../../core/reserved-keys.js';
import type { Epoch } from '../../core/watch/epoch.js';
import { isInRange, type NamedRange } from '../../core/watch/range-table.js';
import type { WatchGroup } from './watch-groups.js';

/** Entries that one call may pass over, so that it holds up the node for milliseconds only. */
const MAX_ENTRIES = 32_768;

/** The keys that a watch is about. */
export interface Watched extends NamedRange {
  readonly partitions: PartitionSet;
  /** For the poll of a watch group: narrows the range to the keys that the group needs. */
  readonly group?: WatchGroup | undefined;
}

export interface ChangedKey {
  readonly name: string;
  /** The positions of its first and its last entry. */
  readonly first: number;
  last: number;
  /** The version in its last entry. */
  version: Uint8Array;
}

export interface ChangedKeys {
  /** In the order of their first entries. */
  readonly keys: readonly ChangedKey[];
  /** The position that a watch has reached when it has all of these. */
  readonly end: number;
}

/** Up to `limit` watched keys that have changed since a position that the epoch remembers. */
export function changedKeys(
  epoch: Epoch,
  from: number,
  watched: Watched,
  limit: number,
): ChangedKeys {
  const keys = new Map<string, ChangedKey>();
  const until = Math.min(epoch.position, from + MAX_ENTRIES);
  let at = from;
  for (; at < until; at++) {
    const name = epoch.nameAt(at);
    if (!isInRange(name, watched) || !isFor(watched, name, epoch.partitionAt(at))) continue;
    if (watched.group?.needs(name, epoch.partitionAt(at), at) === false) continue;
    const known = keys.get(name);
    if (known !== undefined) {
      known.last = at;
      known.version = epoch.versionAt(at);
    } else if (keys.size < limit) {
      keys.set(name, { name, first: at, last: at, version: epoch.versionAt(at) });
    } else break;
  }
  return { keys: [...keys.values()], end: at };
}

/** Whether a key in the range of a watch is delivered to it. */
export function isFor({ partitions }: Watched, name: string, partition: number): boolean {
  if (!hasPartition(partitions, partition)) return false;
  return !name.startsWith('\xff') || !isReserved(Buffer.from(name, 'latin1'));
}
