// Data placement: maps each key to one of 256 partitions, and each partition to its replicas. Nodes
// and SDKs compute the same placement from the agreed member list.

import type { KeyHash } from './key-groups.js';
import { hash32 } from '../records/hash.js';

/** A node that may store data, as listed in the agreed member list. */
export interface Member {
  /** 1 to 64 characters of `[a-zA-Z0-9._-]`. */
  readonly id: string;
  /** `host:port` for nodes and SDKs. It does not affect placement, so a node may move. */
  readonly address: string;
  /**
   * A group of machines that can fail together, like a Cassandra rack. Replicas are spread across
   * zones.
   */
  readonly zone: string;
  /**
   * The name that placement hashes instead of the id. A replacement node inherits the seat of the
   * node that it replaces, and therefore its partitions. The members of a cell share one.
   */
  readonly seat?: string;
}

/** Keys hash to partitions, and partitions are placed on members. This number can never change. */
export const PARTITIONS = 256;

export interface Placement {
  /** The version of the last member list that moved a partition. Calls to replicas include it. */
  readonly version: number;
  /**
   * For each partition, the version of the last member list that changed its replicas. Default:
   * `version`.
   */
  readonly moved?: readonly number[];
  /** Whether a membership change is still copying data to new replicas. Default: false. */
  readonly isSwitching?: boolean;
  /** Whether the node gained the partition in that change, and may not have all of its data yet. */
  readonly isJoining?: (partition: number, nodeId: string) => boolean;
  /** Returns the number of replicas in a quorum of the partition. Default: a majority. */
  readonly quorumOf?: (partition: number) => number;
  /** Ordered by id. */
  readonly members: readonly Member[];
  /** The replication factor, or the number of members if that is lower. */
  readonly replicas: number;
  /** For each partition, the indexes of its replicas in `members`, best first. */
  readonly preference: readonly (readonly number[])[];
}

/**
 * Caches preference lists, which take milliseconds to compute. A membership change needs those of
 * the old and the new members many times.
 */
const preferenceCache = new Map<string, Placement['preference']>();
const MAX_CACHED_PLACEMENTS = 16;

/**
 * Returns a key's partition: the top eight bits of the `hash32` of the key, or of its group's name.
 * The low 32 bits of a `KeyHash` are the hash of the key. For a key in a group, the bits above them
 * are the XOR that turns the key's own partition into that of the group.
 */
export function partitionOf(keyHash: KeyHash): number {
  return (keyHash >>> 24) ^ (keyHash / 2 ** 32);
}

/**
 * Decides which members replicate which partition. Every node computes the same placement from the
 * same list.
 *
 * This is rendezvous hashing (Thaler and Ravishankar 1998). A hash gives every member a score for
 * every partition. The member with the best score in each unused zone comes first. When a member
 * joins or leaves, only the partitions that it gains or loses change.
 */
export function createPlacement(
  members: readonly Member[],
  replicationFactor: number,
  version = 1,
): Placement {
  const ordered = [...members].sort((a, b) => (a.id < b.id ? -1 : a.id > b.id ? 1 : 0));
  const replicas = Math.min(replicationFactor, ordered.length);
  const cacheKey = JSON.stringify([
    replicas,
    ordered.map(({ id, seat = id, zone }) => [seat, zone]),
  ]);
  const preference = preferenceCache.get(cacheKey) ?? buildPreferenceLists(ordered, replicas);
  if (preferenceCache.size >= MAX_CACHED_PLACEMENTS && !preferenceCache.has(cacheKey))
    preferenceCache.clear();
  preferenceCache.set(cacheKey, preference);
  return { version, members: ordered, replicas, preference };
}

/**
 * Like `lists.map(convert)`, but calls `convert` only once for each distinct array. Partitions with
 * the same replicas share one array, so this saves most of the calls.
 */
export function mapShared<From extends object, To>(
  lists: readonly From[],
  convert: (list: From) => To,
): To[] {
  const converted = new Map<From, To>();
  return lists.map((list) => {
    if (!converted.has(list)) converted.set(list, convert(list));
    return converted.get(list) as To;
  });
}

/**
 * Builds each partition's preference list. A small cluster has few distinct lists, so equal ones
 * share an array.
 */
function buildPreferenceLists(members: readonly Member[], replicas: number): number[][] {
  const shared = new Map<string, number[]>();
  return Array.from({ length: PARTITIONS }, (_, partition) => {
    const list = buildPreferenceList(members, replicas, partition);
    const listKey = list.join();
    if (!shared.has(listKey)) shared.set(listKey, list);
    return shared.get(listKey) as number[];
  });
}

function buildPreferenceList(
  members: readonly Member[],
  replicas: number,
  partition: number,
): number[] {
  const ranked = members
    .map((member, index) => ({
      index,
      zone: member.zone,
      score: score(member.seat ?? member.id, partition),
    }))
    .sort((a, b) => b.score - a.score || a.index - b.index);
  const chosen: number[] = [];
  const perZone = new Map<string, number>();
  // Each round admits at most one more replica from each zone. This keeps zones as even as their
  // members allow.
  for (let round = 0; chosen.length < replicas; round++) {
    for (const { index, zone } of ranked) {
      if (chosen.length === replicas) break;
      if (chosen.includes(index) || (perZone.get(zone) ?? 0) > round) continue;
      chosen.push(index);
      perZone.set(zone, (perZone.get(zone) ?? 0) + 1);
    }
  }
  return chosen;
}

function score(id: string, partition: number): number {
  return hash32(Buffer.from(`${id}/${partition}`, 'utf8'));
}
