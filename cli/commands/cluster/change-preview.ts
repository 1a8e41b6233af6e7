// Builds and renders the preview that kvctl prints before a membership change, such as `cluster
// add` or `cluster remove`.

import { hasKeyGroups } from '../../../src/core/cluster/cluster-id.js';
import { reportTolerance, type Tolerance } from '../../../src/core/cluster/fault-tolerance.js';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';
import { idsOf, type Roster } from '../../../src/core/members/member-list.js';
import type { MemberChangeStarted } from '../../../src/io/messages/member-rpcs.js';
import { buildPlacement, type ClusterStatus } from '../../admin/cluster-status.js';
import { printable } from '../../output/byte-text.js';
import { formatBytes } from '../../output/format.js';
import { fetchWelcome, withMembers } from '../../admin/node-reports.js';
import { numberColumn, renderTable, type Column } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { forecastDisks, type DiskForecast } from '../../admin/tolerance/disk-forecast.js';
import { listLayoutWarnings } from '../../admin/findings/layout-risks.js';
import {
  formatBeforeAfter,
  formatTolerance,
  renderTolerance,
} from '../../admin/tolerance/tolerance-view.js';

/** What a membership change would do to fault tolerance and disk use. */
export interface ChangePreview {
  readonly faultTolerance: Readonly<Record<'before' | 'after', readonly Tolerance[]>>;
  readonly disks: readonly DiskForecast[];
  readonly warnings: readonly string[];
}

/**
 * Compares the current placement with the planned one. `dryRun` is the cluster's response to a dry
 * run of the change.
 */
export async function previewChange(
  settings: Settings,
  change: MemberChange,
  dryRun: MemberChangeStarted,
): Promise<ChangePreview> {
  const cluster = await fetchWelcome(settings);
  const { members } = cluster;
  // `planned` is the member list after the change, including the addresses and zones of new nodes.
  const planned = dryRun.planned as Roster;
  const joining = planned.members
    .filter(({ id }) => !idsOf(members).includes(id))
    .map((member) => ({ ...member, address: member.address || NO_ADDRESS }));
  const allMembers = [...members, ...joining];
  // Fetch the status of the current and the joining nodes.
  const nodes = await withMembers(
    settings,
    { ...cluster, members: allMembers },
    idsOf(allMembers),
    (node) => node,
  );
  const status = { cluster, nodes };
  const [before, after] = [
    buildPlacement(status),
    createPlacement(planned.members, planned.replication),
  ];
  const disks = forecastDisks(nodes, before, after);
  const warnings = [
    ...listDownMemberWarnings(status, change),
    ...listLayoutWarnings(status, after),
    ...disks.flatMap(listDiskWarnings),
  ];
  // `withoutCopy` lists the partitions that have no replica left after a rescue.
  if (dryRun.withoutCopy.length > 0 && hasKeyGroups(cluster.clusterId))
    warnings.push(
      'Key groups are lost as a whole, so the share of lost keys may be far above the share of lost partitions.',
    );
  const faultTolerance = { before: reportTolerance(before), after: reportTolerance(after) };
  return { faultTolerance, disks, warnings };
}

/**
 * Returns a warning for each unreachable member that the user has not declared down (with --absent,
 * --dead or --lost), because the change would wait for that member.
 */
export function listDownMemberWarnings(
  { cluster, nodes }: ClusterStatus,
  change: MemberChange,
): string[] {
  const declared = change.kind === 'rescue' ? change.lost : change.absent;
  return idsOf(nodes.filter(({ report }) => report === undefined))
    .filter((id) => idsOf(cluster.members).includes(id) && !declared.includes(id))
    .map(
      (id) =>
        `${id} does not answer. If it is down, the change will wait for it. Start it first, or see --absent and --dead in --help.`,
    );
}

function listDiskWarnings({ node, incomingBytes, roomBytes = Infinity }: DiskForecast): string[] {
  if (incomingBytes <= roomBytes) return [];
  return [
    `The disk of ${node} will probably be full: it must copy about ${formatBytes(incomingBytes)}, and has room for ${formatBytes(roomBytes)}. Enlarge it, delete keys, or add a node first. \`kvctl cluster abort\` cancels a change that has started.`,
  ];
}

const formatOptionalBytes = (bytes: number | undefined) =>
  bytes === undefined ? '?' : formatBytes(bytes);

const DISK_COLUMNS: readonly Column<DiskForecast>[] = [
  { title: 'NODE', cell: ({ node }) => node },
  numberColumn('PARTITIONS', (disk) =>
    formatBeforeAfter(`${disk.partitionsBefore}`, `${disk.partitionsAfter}`),
  ),
  numberColumn('EXPECTED DISK USE', (disk) =>
    formatBeforeAfter(formatOptionalBytes(disk.storeBytes), formatBytes(disk.expectedBytes)),
  ),
  numberColumn('TO COPY', ({ incomingBytes }) => formatBytes(incomingBytes)),
  numberColumn('USABLE SPACE', ({ roomBytes }) => formatOptionalBytes(roomBytes)),
];

export function renderPreview({ faultTolerance, disks, warnings }: ChangePreview): string {
  return [
    'Before -> after the change:\n',
    renderTolerance(formatTolerance(faultTolerance.after, faultTolerance.before), 'ALL UP'),
    renderTable(DISK_COLUMNS, disks),
    ...warnings.map((warning) => printable(`warning: ${warning}`)),
  ].join('\n');
}
