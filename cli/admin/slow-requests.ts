// Collects the slowest or the failed requests that the nodes have logged, for `kvctl slow`, `kvctl
// top` and the web console. To explain each request, it finds the disk commit and the log warnings
// that coincided with it.

import type { LoggedCommit, LoggedRequest } from '../../src/wire/messages/reports.js';
import { formatItems, formatMs } from '../output/format.js';
import { requireMember } from './node-reports.js';
import type { Settings } from '../options/settings.js';
import type { NodeEvent } from './node-events.js';
import { checkHotKeys } from './findings/load-findings.js';
import { queryAllNodes, toClusterTime, type ClusterStatus } from './cluster-status.js';

/** The error allowed when comparing times from two nodes. */
const CLOCK_SLACK_MS = 5;
/** Log events this long before or after a request are attributed to it. */
const EVENT_MARGIN_MS = 500;

export interface SlowOptions {
  /** List failed requests instead of slow ones. */
  readonly failed?: true;
  /** List only requests that this node coordinated or delayed. */
  readonly node?: string;
  readonly limit: number;
  /** Skip the event log, which is most of what the nodes would send. */
  readonly withoutLog?: true;
}

export interface SlowRequestRow extends LoggedRequest {
  /** The id of the node that coordinated the request. */
  readonly through: string;
  /** The group commit that the request waited for, if that was among the slowest. */
  readonly commit: LoggedCommit | undefined;
  /** The warnings and errors that the nodes involved logged around the time of the request. */
  readonly events: NodeEvent[];
}

/** Returns the requests, slowest first (failed ones newest first), and notes about hot keys. */
export async function fetchSlowRequests(
  settings: Settings,
  status: ClusterStatus,
  { failed, node: nodeFilter, limit, withoutLog }: SlowOptions,
): Promise<{ rows: SlowRequestRow[]; notes: string[] }> {
  if (nodeFilter !== undefined) requireMember(nodeFilter, status.nodes);
  const responses = await queryAllNodes(settings, status, async (client) => ({
    ...(await client.slow()),
    ...(withoutLog ? { events: [] } : await client.events()),
  }));
  // Adds the related commit and log events. `waitedFor` names the replica that responded last or,
  // if the request failed, the replicas that did not respond.
  const addRelatedActivity = (request: LoggedRequest & { through: string }): SlowRequestRow => {
    const { through, waitedFor, tookMs } = request;
    // Each node logs times by its own clock. `toClusterTime` makes them comparable.
    const startedAtMs = toClusterTime(status, through, request.atMs);
    const msSinceStart = (node: string, atMs: number) =>
      toClusterTime(status, node, atMs) - startedAtMs;
    // Only a put waits for a group commit, a batch of writes that share one disk sync. A commit is
    // related if its sync began and ended during the request. Each node's slowest commit comes
    // first.
    const committingNodes = request.operation === 'put' ? waitedFor : [];
    const commits = committingNodes.flatMap((node) =>
      (responses.get(node)?.commits ?? [])
        .filter((commit) => {
          const endedMs = msSinceStart(node, commit.atMs + commit.tookMs);
          const syncStartedMs = endedMs - commit.syncMs;
          return syncStartedMs > -CLOCK_SLACK_MS && endedMs < tookMs + CLOCK_SLACK_MS;
        })
        .sort((a, b) => b.tookMs - a.tookMs),
    );
    const events = [...new Set([through, ...waitedFor])]
      .flatMap((node) => (responses.get(node)?.events ?? []).map((event) => ({ node, ...event })))
      .filter(({ node, atMs, level }) => {
        const ms = msSinceStart(node, atMs);
        return level !== 'info' && ms > -EVENT_MARGIN_MS && ms < tookMs + EVENT_MARGIN_MS;
      });
    return { ...request, commit: commits[0], events };
  };
  const rows = [...responses]
    .flatMap(([through, lists]) =>
      lists[failed ? 'failed' : 'slow'].map((request) => ({ ...request, through })),
    )
    .filter(
      ({ through, waitedFor }) =>
        nodeFilter === undefined || [through, ...waitedFor].includes(nodeFilter),
    )
    .sort((a, b) => (failed ? b.atMs - a.atMs : b.tookMs - a.tookMs))
    .slice(0, limit)
    .map(addRelatedActivity);
  // The notes come from a rule of `kvctl doctor`, which needs each node's list of slow requests.
  const nodes = status.nodes.map((node) => ({ ...node, slow: responses.get(node.id) }));
  return {
    rows,
    notes: Array.from(checkHotKeys({ ...status, nodes }), ({ sentence }) => sentence),
  };
}

/**
 * Formats the DETAILS column: the error, the commit phases that took over 5% of the commit, and the
 * trace id.
 */
export function formatSlowRequestDetails({
  code,
  replicas,
  commit,
  traceId,
}: SlowRequestRow): string {
  const parts = code === 'OK' ? [] : [code, ...replicas];
  if (commit !== undefined) {
    const { tookMs, lookupMs, syncMs, writes } = commit;
    // A commit waits in a queue, looks up the stored versions of its keys, and syncs its writes.
    const phases = { sync: syncMs, lookup: lookupMs, queue: tookMs - lookupMs - syncMs };
    for (const [phase, ms] of Object.entries(phases)) {
      if (ms > tookMs / 20) parts.push(`${phase} ${formatMs(ms)}`);
    }
    // `writes` includes the request's own.
    if (writes > 1) parts.push(`with ${formatItems(writes - 1, 'other write')}`);
  }
  if (traceId !== '') parts.push(`trace ${traceId}`);
  return parts.join(', ');
}
