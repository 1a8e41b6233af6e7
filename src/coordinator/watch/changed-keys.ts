// Selects the keys for the next page of a watch from the local replica's change buffer. A
// *position* is an index into that buffer, and is valid within one epoch. A `keyString` is a key as
// a Latin-1 string.

import { hasPartition, type PartitionSet } from '../../core/cluster/partition-set.js';
import { isReserved } from '../../core/reserved-keys.js';
import type { Epoch } from '../../core/watch/epoch.js';
import { isInRange, type KeyStringRange } from '../../core/watch/range-table.js';
import type { WatchGroup } from './watch-groups.js';

/**
 * The maximum number of entries that one call examines, so that it blocks the node for only
 * milliseconds.
 */
const MAX_EXAMINED_ENTRIES = 32_768;

/** The keys that a watch delivers: a range, restricted to some partitions. */
export interface WatchedRange extends KeyStringRange {
  readonly partitions: PartitionSet;
  /** Set for a poll that several watches share. It narrows the range to the keys that they need. */
  readonly group?: WatchGroup | undefined;
}

export interface ChangedKey {
  readonly key: Buffer;
  /** The positions of the key's first and last entries among those examined. */
  readonly first: number;
  last: number;
  /** The version in its last entry. */
  version: Uint8Array;
}

export interface ChangedKeys {
  /** In the order of their first entries. */
  readonly keys: readonly ChangedKey[];
  /** The position that a watch reaches once it has received all of these keys. */
  readonly end: number;
}

/**
 * Returns up to `limit` watched keys that have changed since position `from`, which the epoch must
 * still retain. With a limit of 0, it only skips the entries of other keys.
 */
export function findChangedKeys(
  epoch: Epoch,
  from: number,
  watched: WatchedRange,
  limit: number,
): ChangedKeys {
  const keys = new Map<string, ChangedKey>();
  // `epoch.position` is the end of the buffer, where the next entry will go.
  const until = Math.min(epoch.position, from + MAX_EXAMINED_ENTRIES);
  let position = from;
  for (; position < until; position++) {
    const keyString = epoch.keyStringAt(position);
    if (
      !isInRange(keyString, watched) ||
      !isDeliverable(watched, keyString, epoch.partitionAt(position))
    )
      continue;
    if (watched.group?.needsChange(keyString, epoch.partitionAt(position), position) === false)
      continue;
    const existing = keys.get(keyString);
    if (existing !== undefined) {
      existing.last = position;
      existing.version = epoch.versionAt(position);
    } else if (keys.size < limit) {
      const key = Buffer.from(keyString, 'latin1');
      keys.set(keyString, {
        key,
        first: position,
        last: position,
        version: epoch.versionAt(position),
      });
    } else {
      // The page is full, so it ends before this entry.
      break;
    }
  }
  return { keys: [...keys.values()], end: position };
}

/**
 * Whether a key in the range of a watch is delivered to it: it must be in a watched partition, and
 * not be reserved for internal use.
 */
export function isDeliverable(
  { partitions }: WatchedRange,
  keyString: string,
  partition: number,
): boolean {
  if (!hasPartition(partitions, partition)) return false;
  // Reserved keys start with 0xff, so other keys need no conversion to bytes.
  return !keyString.startsWith('\xff') || !isReserved(Buffer.from(keyString, 'latin1'));
}
