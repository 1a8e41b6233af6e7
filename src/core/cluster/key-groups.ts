// Maps keys to partitions. In a cluster with key groups, keys with the same text between their
// first `{` and the next `}` share a partition, as with the hash tags of Redis Cluster. These rules
// can never change, because data folders depend on them.

import { hash32 } from '../records/hash.js';
import { isReserved } from '../reserved-keys.js';
import { compareKeys, prefixEnd, type RangeBounds } from '../scans/key-range.js';

/** The feature that a cluster with key groups requires of every node and SDK. */
export const KEY_GROUPS = 'key-groups';

const OPEN_BRACE = 0x7b;
const CLOSE_BRACE = 0x7d;

declare const placed: unique symbol;

/**
 * The number that places a key. Only {@link hashKey} makes one, so no partition can be computed
 * without the cluster's setting.
 *
 * The low 32 bits are `hash32(key)`, so checksums, segments and hash tables do not depend on the
 * setting. The 8 bits above them are the XOR of the key's partitions with and without its group.
 */
export type KeyHash = number & { readonly [placed]: true };

export function hashKey(key: Uint8Array, keyGroups: boolean): KeyHash {
  const hash = hash32(key);
  const group = keyGroups ? findGroup(key) : undefined;
  return (group === undefined ? hash : hash + ((hash ^ hash32(group)) >>> 24) * 2 ** 32) as KeyHash;
}

/** Returns the name of the key's group, without the braces. Empty braces name no group. */
export function findGroup(key: Uint8Array): Uint8Array | undefined {
  const start = key.indexOf(OPEN_BRACE) + 1;
  const end = start === 0 ? -1 : key.indexOf(CLOSE_BRACE, start);
  // The key of a decision is binary, so it may contain braces by chance.
  return end <= start || isReserved(key) ? undefined : key.subarray(start, end);
}

/** Returns the range of the keys that start like this one, up to the end of its group's name. */
export function findGroupRange(key: Uint8Array): RangeBounds | undefined {
  if (findGroup(key) === undefined) return undefined;
  const prefix = key.subarray(0, key.indexOf(CLOSE_BRACE, key.indexOf(OPEN_BRACE)) + 1);
  return { gte: prefix, lt: prefixEnd(prefix) as Uint8Array };
}

/** Returns the partition of the group that every possible key of the range is in, if there is one. */
export function findRangePartition(
  { gte, lt }: RangeBounds,
  keyGroups: boolean,
): number | undefined {
  const group = keyGroups ? findGroup(gte) : undefined;
  if (group === undefined || lt.length === 0) return undefined;
  const isWithinPrefix = compareKeys(lt, (findGroupRange(gte) as RangeBounds).lt) <= 0;
  return isWithinPrefix ? hash32(group) >>> 24 : undefined;
}
