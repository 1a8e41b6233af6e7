// `kvctl cluster members` prints the member list as a matrix of gossip states. Each entry is one
// node's view of another member: alive, suspected or dead.

import type { GossipStatusReport } from '../../../src/wire/messages/reports.js';
import { formatDuration } from '../../output/format.js';
import { fetchClusterStatus, type NodeReport } from '../../admin/node-reports.js';
import { note, printRows, type Column } from '../../output/output.js';
import { KvCommand } from '../../options/kv-command.js';

/** With more members, the table has one summary column instead of a column for each node. */
const MAX_MATRIX_MEMBERS = 9;

type MemberRow = ReturnType<typeof buildMemberRows>[number];

export function membersCommand(): KvCommand {
  return new KvCommand('members', "list the members, and each node's view of which ones are alive")
    .details(
      `
Each BY column shows one node's gossip state for the others, and how long that state has lasted:
alive, suspect (not responding, but possibly alive) or dead. ? means that the reporting node did
not respond.

Nodes prefer replicas that they consider alive. Gossip never changes the member list or data
placement.`,
    )
    .run(async (settings) => {
      const { cluster, nodes } = await fetchClusterStatus(settings);
      const rows = buildMemberRows(nodes);
      await printRows(settings.output, buildMemberColumns(rows), rows, toMemberJson);
      for (const line of listMemberNotes(nodes)) note(line);
      const { clusterName, clusterId, placementVersion, replicationFactor } = cluster;
      note(
        `cluster ${clusterName} (${clusterId}), placement ${placementVersion}, replication factor ${replicationFactor}`,
      );
    });
}

/**
 * Builds a row for each member, with every other node's view of it. `gossip` is undefined if that
 * other node did not respond.
 */
export function buildMemberRows(nodes: readonly NodeReport[]) {
  return nodes.map(({ id, address, zone }) => ({
    id,
    address,
    zone,
    observations: nodes
      .filter((other) => other.id !== id)
      .map(({ id: by, report }) => ({
        by,
        gossip: report?.members.find(({ nodeId }) => nodeId === id),
      })),
  }));
}

export function buildMemberColumns(rows: readonly MemberRow[]): Column<MemberRow>[] {
  const columns: Column<MemberRow>[] = [
    { title: 'NODE', cell: ({ id }) => id },
    { title: 'ADDRESS', cell: ({ address }) => address },
    { title: 'ZONE', cell: ({ zone }) => zone },
  ];
  if (rows.length > MAX_MATRIX_MEMBERS) {
    return [
      ...columns,
      { title: 'GOSSIP STATUS', cell: ({ observations }) => summarizeStatuses(observations) },
    ];
  }
  for (const { id } of rows) {
    const cell = ({ id: memberId, observations }: MemberRow) =>
      memberId === id ? '-' : formatGossipStatus(observations.find(({ by }) => by === id)?.gossip);
    columns.push({ title: `BY ${id}`, cell });
  }
  return columns;
}

function formatGossipStatus(gossip: GossipStatusReport | undefined): string {
  if (gossip === undefined) return '?';
  return gossip.status === 'alive' ? 'alive' : `${gossip.status} ${formatDuration(gossip.forMs)}`;
}

/**
 * Counts the statuses, and names the nodes that disagree with most others: `alive by 97, dead by 2
 * (n5, n7)`.
 */
function summarizeStatuses(observations: MemberRow['observations']): string {
  const byStatus = new Map<string, string[]>();
  for (const { by, gossip } of observations) {
    const status = gossip?.status ?? '?';
    byStatus.set(status, [...(byStatus.get(status) ?? []), by]);
  }
  return [...byStatus]
    .sort(([, a], [, b]) => b.length - a.length)
    .map(
      ([status, by], index) =>
        `${status} by ${by.length}${index === 0 ? '' : ` (${by.join(', ')})`}`,
    )
    .join(', ');
}

/** Returns notes about members with a new address, and about nodes that did not respond. */
function listMemberNotes(nodes: readonly NodeReport[]): string[] {
  const moved = new Map<string, string>();
  for (const { report } of nodes) {
    for (const { nodeId, address } of report?.members ?? []) {
      const listed = nodes.find(({ id }) => id === nodeId)?.address;
      if (listed !== undefined && address !== '' && address !== listed) moved.set(nodeId, address);
    }
  }
  return [
    ...[...moved].map(([id, address]) => `${id} has been seen at ${address}`),
    ...nodes
      .filter(({ report }) => report === undefined)
      .map(({ id, reason }) => `${id} cannot be reached: ${reason}`),
  ];
}

/**
 * Converts a row to its JSON output, which is documented in cli/README.md. `believed` has each
 * other node's view of the member.
 */
function toMemberJson({ id, address, zone, observations }: MemberRow) {
  return {
    id,
    address,
    zone,
    believed: observations.map(({ by, gossip }) => ({
      by,
      status: gossip?.status ?? 'unknown',
      forMs: gossip?.forMs,
      generation: gossip?.generation,
      address: gossip?.address,
    })),
  };
}
