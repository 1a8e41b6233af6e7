// Maps keys to partitions. In a cluster with key groups, keys with the same text between their
// first `{` and the next `}` share a partition, as with the hash tags of Redis Cluster. These rules
// can never change, because data folders depend on them.

import { hash32, hash32Between } from '../records/hash.js';
import { isReserved } from '../reserved-keys.js';
import { compareKeys, prefixEnd, type RangeBounds } from '../scans/key-range.js';

/** The feature that a cluster with key groups requires of every node and SDK. */
export const KEY_GROUPS_FEATURE = 'key-groups';

const OPEN_BRACE = 0x7b;
const CLOSE_BRACE = 0x7d;

declare const placed: unique symbol;

/**
 * The hash from which a key's partition is computed. Only {@link hashKey} creates this type, so no
 * code can compute a partition and forget the cluster's `keyGroups` setting.
 *
 * The low 32 bits are `hash32(key)`, so checksums, segments and hash tables do not depend on the
 * setting. The 8 bits above them are the XOR of the key's partitions with and without its group.
 */
export type KeyHash = number & { readonly [placed]: true };

export function hashKey(key: Uint8Array, keyGroups: boolean): KeyHash {
  const hash = hash32(key);
  if (!keyGroups) return hash as KeyHash;
  const start = findNameStart(key);
  const end = findNameEnd(key, start);
  if (end === undefined) return hash as KeyHash;
  // A partition is the top 8 bits of a 32-bit hash. `* 2 ** 32` puts the XOR above `hash`.
  return (hash + ((hash ^ hash32Between(key, start, end)) >>> 24) * 2 ** 32) as KeyHash;
}

/** Returns the name of the key's group, without the braces. Empty braces name no group. */
export function findGroup(key: Uint8Array): Uint8Array | undefined {
  const start = findNameStart(key);
  const end = findNameEnd(key, start);
  return end === undefined ? undefined : key.subarray(start, end);
}

/**
 * Returns the range of the keys that share this key's prefix through its group's closing brace: for
 * `user/{42}/cart`, all keys that start with `user/{42}`.
 */
export function findGroupRange(key: Uint8Array): RangeBounds | undefined {
  const end = findNameEnd(key, findNameStart(key));
  if (end === undefined) return undefined;
  const prefix = key.subarray(0, end + 1);
  return { gte: prefix, lt: prefixEnd(prefix) as Uint8Array };
}

/** If all possible keys of the range are in one key group, returns that group's partition. */
export function findRangePartition(
  { gte, lt }: RangeBounds,
  keyGroups: boolean,
): number | undefined {
  const group = keyGroups ? findGroup(gte) : undefined;
  if (group === undefined || lt.length === 0) return undefined;
  const isWithinPrefix = compareKeys(lt, (findGroupRange(gte) as RangeBounds).lt) <= 0;
  // The partition is the top 8 bits of the hash of the group's name.
  return isWithinPrefix ? hash32(group) >>> 24 : undefined;
}

function findNameStart(key: Uint8Array): number {
  return skipTo(OPEN_BRACE, key, 0) + 1;
}

/** Returns the index of the closing brace, or undefined if the key is in no group. */
function findNameEnd(key: Uint8Array, start: number): number | undefined {
  const end = skipTo(CLOSE_BRACE, key, start);
  // A reserved key is in no group. The key of a transaction's decision is binary, so it may contain
  // braces by chance.
  return start < end && end < key.length && !isReserved(key) ? end : undefined;
}

/** Like `indexOf`, but without its native call. A missing byte gives an index beyond the key. */
function skipTo(byte: number, key: Uint8Array, from: number): number {
  let index = from;
  while (index < key.length && key[index] !== byte) index++;
  return index;
}
