// `kvctl verify` has the best-connected node compare all replicas of every partition, and prints
// the differences without repairing them. With --deep, every node first checks its own disk.

import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import type {
  DifferenceReport,
  DiskCheckReport,
  VerifySummaryReport,
} from '../../../src/wire/messages/reports.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { formatCount, formatDuration, formatItems } from '../../output/format.js';
import {
  requireKvError,
  replicasDifferError,
  unavailableError,
  type CommandFailure,
} from '../../output/failure.js';
import {
  findBestConnectedEndpoint,
  fetchClusterStatus,
  withNode,
} from '../../admin/node-reports.js';
import {
  formatJsonOutput,
  note,
  renderTable,
  writeData,
  type Format,
} from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { stripNodePrefix } from '../../admin/repair-view.js';
import { COPY_COLUMNS, buildCopyRows, copyView } from '../../output/replica-copies.js';
import type { Settings } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

const DEFAULT_LISTED_KEYS = 100;
const MAX_LISTED_KEYS = 10_000;
const LIMIT_HELP = `maximum number of differing keys to list, up to ${formatCount(MAX_LISTED_KEYS)}`;

export interface Verification {
  /**
   * The totals. `partitions` counts all partitions, and `compared` those of which every replica was
   * compared. `differing` counts keys, and `uncompared` lists the nodes that were left out.
   */
  readonly summary: VerifySummaryReport;
  /** The first differences that were found, at most --limit. */
  readonly differences: readonly DifferenceReport[];
  /**
   * Nodes with corrupt records. The nodes are queried for these only if the comparison was complete
   * and found no difference.
   */
  readonly damaged?: readonly { readonly node: string; readonly records: number }[];
  /** Only with --deep. */
  readonly disks?: readonly CheckedDisk[] | undefined;
}

/** One node's disk check. `misread` counts the keys for which a scan and a get disagree. */
interface CheckedDisk extends DiskCheckReport {
  readonly node: string;
  /** Why the check did not finish. */
  readonly reason?: string;
}

export function verifyCommand(): KvCommand {
  return new KvCommand('verify', 'compare all replicas of all keys, and show where they differ')
    .count('--limit <n>', LIMIT_HELP, 1, MAX_LISTED_KEYS, DEFAULT_LISTED_KEYS)
    .option(
      '--deep',
      'first make each node read all its records from disk, both by scan and by key',
    )
    .details(
      `
Reports differences without repairing them. Differing keys are checked twice, to rule out writes in
flight. Connected replicas normally converge within seconds; \`kvctl repair\` repairs them
immediately.

By default, the command compares in-memory Merkle trees. --deep also finds undetected disk
corruption, and keys for which a scan and a get disagree. Its running time grows with the data
size.

Exit codes:
  0  all replicas of all keys match
  5  a node could not be compared, and the others match
  8  some replicas differ or are damaged

Examples:
  kvctl verify
  kvctl verify -o json | jq '.differences[].key'`,
    )
    .run(async (settings, { limit, deep }: { limit: number; deep?: true }) => {
      const verification = await verify(settings, limit, deep);
      await writeData(formatVerification(verification, settings.output));
      const failure = checkVerification(verification);
      if (failure !== undefined) throw failure;
    });
}

async function verify(settings: Settings, limit: number, deep?: true): Promise<Verification> {
  const disks = deep && (await checkDisks(settings));
  const endpoint = await findBestConnectedEndpoint(settings);
  using progress = new Progress({ verb: 'compared', items: 'partitions', total: PARTITIONS });
  const differences: DifferenceReport[] = [];
  const summary = await withNode(endpoint, settings, (node) =>
    node.verify({
      limit,
      onProgress: ({ done }) => progress.update(done),
      onDifference: (difference) => differences.push(difference),
    }),
  );
  const isEqual = summary.differing === 0 && summary.compared === summary.partitions;
  const damaged = isEqual ? await findDamagedNodes(settings, deep) : [];
  return { summary, differences, disks, damaged };
}

/**
 * Queries the nodes for corrupt records. A comparison cannot reveal the corruption of a key that
 * has only one replica.
 */
async function findDamagedNodes(settings: Settings, deep?: true) {
  const { cluster, nodes } = await fetchClusterStatus(settings);
  if (!deep && Math.min(cluster.replicationFactor, nodes.length) === 1)
    note('Each key has only one replica, so nothing is compared. --deep checks the disk.');
  return nodes
    .map(({ id, report }) => ({ node: id, records: report?.repair.corruptKeys ?? 0 }))
    .filter(({ records }) => records > 0);
}

/** Has all nodes read their records from disk, concurrently. Each streams its running totals. */
async function checkDisks(settings: Settings): Promise<CheckedDisk[]> {
  const { nodes } = await fetchClusterStatus(settings);
  const emptyCheck = { records: 0, misread: 0, misreadKeys: [] };
  const disks = nodes.map(({ id }): CheckedDisk => ({ node: id, ...emptyCheck }));
  using progress = new Progress({ verb: 'read', items: 'records' });
  const checks = nodes.map(async ({ id: node, endpoint, reason }, index) => {
    const updateDisk = (update: Partial<CheckedDisk>): void => {
      disks[index] = { ...(disks[index] as CheckedDisk), ...update, node };
      progress.update(disks.reduce((sum, disk) => sum + disk.records, 0));
    };
    // A `reason` means that the node did not even return its status.
    if (reason !== undefined) return updateDisk({ reason });
    const checked = withNode(endpoint, settings, (client) => client.checkDisk(updateDisk));
    return checked.catch((error: unknown) => updateDisk({ reason: requireKvError(error).message }));
  });
  await Promise.all(checks);
  return disks;
}

export function summarizeVerification(verification: Verification): string[] {
  const { damaged = [], disks = [] } = verification;
  return [
    ...describeComparison(verification),
    ...damaged.map(({ node, records }) => `${node} has ${formatItems(records, 'damaged record')}.`),
    ...disks.map(describeDiskCheck),
  ];
}

function describeDiskCheck({ node, records, misread, misreadKeys, reason }: CheckedDisk): string {
  const readText = `${node} has read ${formatItems(records, 'record')} from disk`;
  if (misread > 0) {
    return `${readText}; a scan and a get disagree on ${formatCount(misread)}: ${misreadKeys.map((key) => bytesToDisplay(key)).join(', ')}`;
  }
  return reason === undefined
    ? `${readText}.`
    : `${readText}, but not all: ${stripNodePrefix(node, reason)}`;
}

function describeComparison(verification: Verification): string[] {
  const { summary, differences } = verification;
  const { partitions, compared, differing, differingPartitions, uncompared, durationMs } = summary;
  const took = formatDuration(durationMs);
  const uncomparedLines = uncompared.map(
    ({ node, reason }) => `${node} was not compared: ${stripNodePrefix(node, reason)}`,
  );
  if (differing === 0) {
    if (compared < partitions) {
      const lacking = `${partitions - compared} of ${partitions} partitions have a replica that was not compared`;
      return [
        `Incomplete: ${lacking}. No difference was found among the others. Compared in ${took}.`,
        ...uncomparedLines,
      ];
    }
    const equal =
      checkVerification(verification) === undefined ? 'All replicas of all keys are equal. ' : '';
    return [`${equal}Compared in ${took}.`];
  }
  const unlisted = differing - differences.length;
  return [
    `${formatItems(differing, 'key')} in ${differingPartitions} of ${partitions} partitions ${differing === 1 ? 'differs' : 'differ'}.` +
      (unlisted > 0 ? ` ${formatCount(unlisted)} of them are not shown; --limit shows more.` : '') +
      ` Compared in ${took}.`,
    ...uncomparedLines,
  ];
}

/**
 * Returns the failure that sets the exit code, or undefined if all replicas of all keys were
 * compared and are equal.
 */
export function checkVerification(verification: Verification): CommandFailure | undefined {
  const { summary, damaged = [], disks = [] } = verification;
  const { differing, compared, partitions } = summary;
  const misreading = disks.filter(({ misread }) => misread > 0);
  if (misreading.length > 0) {
    return replicasDifferError(
      `a scan and a get return different results on ${joinNodeIds(misreading)}`,
      'Stop the node, delete the file versions-ordered in its data folder, and start it: it then repairs its store. Do one node at a time.',
    );
  }
  if (damaged.length > 0) {
    return replicasDifferError(
      `records are damaged on ${joinNodeIds(damaged)}`,
      'Other replicas repair them automatically. If there are none, `kvctl doctor` says what to do.',
    );
  }
  if (differing > 0) {
    return replicasDifferError(
      `replicas differ on ${formatItems(differing, 'key')}`,
      'Connected replicas repair this automatically; `kvctl repair` does it now. If it persists, `kvctl cluster status` shows what is wrong.',
    );
  }
  if (compared === partitions) {
    const incompleteDisks = disks.filter(({ reason }) => reason !== undefined);
    if (incompleteDisks.length === 0) return undefined;
    return unavailableError(
      `${joinNodeIds(incompleteDisks)} could not read all records`,
      'The node must be up and reachable; see `kvctl cluster status`.',
    );
  }
  return unavailableError(
    `${joinNodeIds(summary.uncompared)} could not be compared`,
    'The node is down, paused, being rebuilt, or cut off from the others; see `kvctl cluster status`. Once it is connected again, differences are repaired automatically.',
  );
}

function joinNodeIds(nodes: readonly { readonly node: string }[]): string {
  return nodes.map(({ node }) => node).join(', ');
}

/** Converts a verification to its JSON output, which is documented in cli/README.md. */
export function toVerificationJson(verification: Verification) {
  const { summary, differences, damaged = [], disks } = verification;
  const { partitions, compared, differing, differingPartitions, uncompared, durationMs } = summary;
  return {
    equal: checkVerification(verification) === undefined,
    partitions,
    compared,
    differingPartitions,
    differingKeys: differing,
    durationMs,
    uncompared: uncompared.map(({ node, reason }) => ({ node, reason })),
    ...(damaged.length > 0 && { damaged }),
    ...(disks && {
      disks: disks.map((disk) => ({
        ...disk,
        misreadKeys: disk.misreadKeys.map((key) => bytesToJson(key)),
      })),
    }),
    differences: differences.map(({ partition, key, replicas }) => ({
      partition,
      key: bytesToJson(key),
      replicas: replicas.map(copyView),
    })),
  };
}

function formatVerification(verification: Verification, format: Format): string {
  if (format === 'json') return formatJsonOutput(format, toVerificationJson(verification));
  if (format === 'jsonl') {
    const { differences, ...summary } = toVerificationJson(verification);
    const lines = [...differences.map((difference) => ({ difference })), { summary }];
    return lines.map((line) => formatJsonOutput(format, line)).join('');
  }
  const table = renderTable(COPY_COLUMNS, verification.differences.flatMap(buildCopyRows));
  // Raw output is the table without its header line.
  if (format === 'raw') return table.replace(/^.*\n/, '');
  return `${verification.differences.length > 0 ? `${table}\n` : ''}${summarizeVerification(verification).join('\n')}\n`;
}
