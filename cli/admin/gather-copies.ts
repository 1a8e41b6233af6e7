// Fetches and compares every replica's copy of one key, for `kvctl explain` and the web console.

import { KvError } from '../../src/core/errors.js';
import { formatVersion } from '../../src/core/records/version.js';
import type {
  LocalKeyReport,
  ExplainedReplica,
  ExplainReport,
} from '../../src/wire/messages/reports.js';
import {
  requireKvError,
  replicasDifferError,
  unavailableError,
  type CommandFailure,
} from '../output/failure.js';
import { queryMostComplete, withMembers } from './node-reports.js';
import { canWrite, findUnlockFailure } from './stuck-transactions.js';
import type { Settings } from '../options/settings.js';

/**
 * A replica's repair state for the key: its pending hints, its horizon, and its recent anti-entropy
 * comparisons.
 */
export interface KeyState {
  readonly node: string;
  readonly local?: LocalKeyReport;
  /** Why the replica did not respond. */
  readonly reason?: string;
  readonly refusesWrites?: boolean | undefined;
  /** Why the replica cannot unlock the keys of its transactions. */
  readonly unlockFailure?: string | undefined;
}

/**
 * Gathers the copies of a key in two steps:
 *
 * 1. One node reads all copies, within half of the timeout.
 * 2. Each replica is queried for its own repair state.
 *
 * A hung replica would delay both steps. So if a replica did not respond in step 1, step 2 gets
 * only what is left of the timeout.
 */
export async function gatherCopies(key: Uint8Array, settings: Settings) {
  let deadlineMs = Infinity;
  // Queries all endpoints, and takes the response with the fewest missing copies.
  const [report, cluster] = await queryMostComplete(
    settings,
    async (node) => {
      // The timeout starts with the first of these calls.
      deadlineMs = Math.min(deadlineMs, performance.now() + settings.timeoutMs);
      return Promise.all([node.explain(key, settings.timeoutMs / 2), node.describe()]);
    },
    ([response]) => countMissingCopies(response),
  );
  const leftMs = Math.max(Math.floor(deadlineMs - performance.now()), 1);
  const timeoutMs = countMissingCopies(report) > 0 ? leftMs : settings.timeoutMs;
  const replicaIds = report.replicas.map(({ node }) => node);
  // Connects to each replica. `reason` is set if that fails.
  const states = await withMembers(
    { ...settings, timeoutMs },
    cluster,
    replicaIds.filter((id) => cluster.members.some((member) => member.id === id)),
    async ({ id: node, reason, report: status }, client): Promise<KeyState> => {
      if (reason !== undefined) return { node, reason };
      const local = await client.explainLocal(key).catch(requireKvError);
      if (local instanceof KvError) return { node, reason: local.message };
      return {
        node,
        local,
        refusesWrites: status && !canWrite(status),
        unlockFailure: status && findUnlockFailure(status),
      };
    },
  );
  return { report, cluster, states };
}

/**
 * Returns the failure that sets the exit code, or undefined if all replicas responded with the same
 * copy.
 */
export function checkCopies(
  report: ExplainReport,
  states: readonly KeyState[] = [],
): CommandFailure | undefined {
  const responded = report.replicas.filter(hasReportedCopy);
  const copies = new Set(responded.map(fingerprintCopy));
  if (copies.size > 1) {
    // `winner` lists the replicas that have the newest copy, separated by commas.
    const winners = new Set(report.winner.split(',').map((id) => id.trim()));
    const unrepairable = states
      .filter(({ node, refusesWrites }) => refusesWrites && !winners.has(node))
      .map(({ node }) => node);
    return replicasDifferError(
      `${copies.size} different copies on ${responded.length} replicas`,
      unrepairable.length === 0
        ? 'To repair the key now, read it at ALL: kvctl get KEY --consistency ALL.'
        : `The key cannot be repaired while ${unrepairable.join(', ')} cannot write. \`kvctl doctor\` says why.`,
    );
  }
  const missingCount = countMissingCopies(report);
  if (missingCount === 0) return undefined;
  return unavailableError(
    `${missingCount} of ${report.replicas.length} replicas did not answer`,
    '`kvctl cluster status` shows which nodes are down.',
  );
}

/** Whether the replica has reported what it stores. */
export function hasReportedCopy({ result }: ExplainedReplica): boolean {
  return result === 'found' || result === 'absent';
}

function countMissingCopies({ replicas }: ExplainReport): number {
  return replicas.filter((replica) => !hasReportedCopy(replica)).length;
}

/**
 * Returns a string that is equal for two replicas exactly if their copies are. A `hidden` copy is a
 * tombstone that is about to be dropped, and counts as absent.
 */
function fingerprintCopy({ result, version, digest, hidden }: ExplainedReplica): string {
  if (hidden) return 'absent';
  return result === 'found' && version !== undefined
    ? `${formatVersion(version)} ${digest}`
    : result;
}
