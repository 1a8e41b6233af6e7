import { createHash } from 'node:crypto';
import { KvError } from '../errors.js';
import { cellOf, formCells } from './cells.js';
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
 * Whether the cluster was created with key groups. Only the id records this setting. Data folders
 * and handshakes verify the id, so nodes that work together always have the same setting.
 */
export function hasKeyGroups(clusterId: string): boolean {
  return clusterId.startsWith(KEY_GROUPS_LETTER);
}

export function describeKeyGroups(clusterId: string): string {
  return `${hasKeyGroups(clusterId) ? 'with' : 'without'} --key-groups`;
}

/**
 * Checks whether a wrong --cells setting is why these initial members do not yield `clusterId`. If
 * so, returns how the cluster was created: `with --cells` or `without --cells`.
 */
export function findCellsMismatch(
  clusterId: string,
  name: string,
  { members, replication }: { readonly members: readonly Member[]; readonly replication: number },
): string | undefined {
  const yieldsId = (list: readonly Member[]): boolean =>
    computeClusterId(name, list, replication, hasKeyGroups(clusterId)) === clusterId;
  if (yieldsId(members)) return undefined;
  if (yieldsId(members.map(({ seat: _seat, ...member }) => member))) return 'without --cells';
  try {
    return yieldsId(formCells(members, replication)) ? 'with --cells' : undefined;
  } catch (error) {
    if (error instanceof KvError) return undefined;
    throw error;
  }
}
