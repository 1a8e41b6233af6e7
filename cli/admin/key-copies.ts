import { KvError } from '../../src/core/errors.js';
import { formatVersion } from '../../src/core/records/version.js';
import type {
  LocalKeyReport,
  ExplainedReplica,
  ExplainReport,
} from '../../src/wire/messages/reports.js';
import { asKvError, differs, unavailable, type CommandFailure } from '../output/failure.js';
import { askForMost, withMembers } from './node-reports.js';
import type { Settings } from '../options/settings.js';

/** What a replica knows about the key besides its copy. */
export interface KeyState {
  readonly node: string;
  readonly local?: LocalKeyReport;
  /** Why the replica did not answer. */
  readonly reason?: string;
}

/**
 * Asks one node for all copies, and then each replica for its own state. A frozen node holds up
 * both steps, so the first gets half of the timeout, and the second what is left.
 */
export async function gatherCopies(key: Uint8Array, settings: Settings) {
  let endMs = Infinity;
  const [report, cluster] = await askForMost(
    settings,
    async (node) => {
      endMs = Math.min(endMs, performance.now() + settings.timeoutMs);
      return Promise.all([node.explain(key, settings.timeoutMs / 2), node.describe()]);
    },
    ([answer]) => silentReplicas(answer),
  );
  const leftMs = Math.max(Math.floor(endMs - performance.now()), 1);
  const timeoutMs = silentReplicas(report) > 0 ? leftMs : settings.timeoutMs;
  const ids = report.replicas.map(({ node }) => node);
  const states = await withMembers(
    { ...settings, timeoutMs },
    cluster,
    ids.filter((id) => cluster.members.some((member) => member.id === id)),
    async ({ id: node, reason }, client): Promise<KeyState> => {
      if (reason !== undefined) return { node, reason };
      const local = await client.explainLocal(key).catch(asKvError);
      if (local instanceof KvError) return { node, reason: local.message };
      return { node, local };
    },
  );
  return { report, cluster, states };
}

/** Undefined when all replicas answered and hold the same. */
export function verdictOnCopies(report: ExplainReport): CommandFailure | undefined {
  const answered = report.replicas.filter(isKnown);
  const copies = new Set(answered.map(copyOf));
  if (copies.size > 1) {
    return differs(
      `${copies.size} different copies on ${answered.length} replicas`,
      'To repair the key now, read it at ALL: kvctl get KEY --consistency ALL.',
    );
  }
  const silent = silentReplicas(report);
  if (silent === 0) return undefined;
  return unavailable(
    `${silent} of ${report.replicas.length} replicas did not answer`,
    '`kvctl cluster status` shows which nodes are down.',
  );
}

/** Whether the replica has said what it stores. */
export function isKnown({ result }: ExplainedReplica): boolean {
  return result === 'found' || result === 'absent';
}

function silentReplicas({ replicas }: ExplainReport): number {
  return replicas.filter((replica) => !isKnown(replica)).length;
}

/** Identifies a copy: the texts of two replicas are equal exactly if their copies are. */
function copyOf({ result, version, digest, hidden }: ExplainedReplica): string {
  if (hidden) return 'absent';
  return result === 'found' && version !== undefined
    ? `${formatVersion(version)} ${digest}`
    : result;
}
