import { createHash } from 'node:crypto';
import { cellOf } from './cells.js';
import type { Member } from './placement.js';

/** Replaces the first digit in the id of a cluster with key groups. */
const KEY_GROUPS_LETTER = 'g';

/**
 * Computes the id that nodes compare to check that they belong to the same cluster. It is the first
 * 16 hexadecimal characters of a SHA-256 of the cluster's name, its replication factor, and the
 * ids, zones and cells of its initial members. Addresses are left out, because they may change.
 *
 * Two nodes that started with different member lists would place the same key on different
 * replicas. Their cluster ids differ, so they reject each other.
 */
export function computeClusterId(
  name: string,
  members: readonly Member[],
  replicationFactor: number,
  keyGroups = false,
): string {
  const list = members
    .map((member) => `${member.id}/${member.zone}${cellOf(member) ? `/${member.seat}` : ''}`)
    .sort();
  const text = [name, replicationFactor, ...list].join('\n');
  const id = createHash('sha256').update(text).digest('hex').slice(0, 16);
  return keyGroups ? KEY_GROUPS_LETTER + id.slice(1) : id;
}

/**
 * The id is the only record of this setting. Data folders and handshakes verify the id, so nodes
 * that work together cannot differ in it.
 */
export function hasKeyGroups(clusterId: string): boolean {
  return clusterId.startsWith(KEY_GROUPS_LETTER);
}

export function describeKeyGroups(clusterId: string): string {
  return `${hasKeyGroups(clusterId) ? 'with' : 'without'} --key-groups`;
}
