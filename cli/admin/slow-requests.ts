import type { LoggedCommit, LoggedRequest } from '../../src/wire/messages/reports.js';
import { formatItems, formatMs } from '../output/format.js';
import { memberNamed } from './node-reports.js';
import type { Settings } from '../options/settings.js';
import type { NodeEvent } from './node-events.js';
import { hotKeys } from './findings/load-findings.js';
import { answersOf, clusterTime, type Look } from './look.js';

/** How well the clocks of two nodes can be compared. */
const CLOCK_SLACK_MS = 5;
const EVENTS_WITHIN_MS = 500;

export interface SlowOptions {
  readonly failed?: true;
  readonly node?: string;
  readonly limit: number;
  /** Does not fetch the log, which is most of what the nodes would send. */
  readonly withoutLog?: true;
}

export interface Row extends LoggedRequest {
  readonly through: string;
  /** The group commit that the request waited for, if that was among the slowest. */
  readonly commit: LoggedCommit | undefined;
  /** What the nodes of the request warned of at that time. */
  readonly events: NodeEvent[];
}

export async function readSlow(
  settings: Settings,
  look: Look,
  { failed, node: only, limit, withoutLog }: SlowOptions,
): Promise<{ rows: Row[]; notes: string[] }> {
  if (only !== undefined) memberNamed(only, look.nodes);
  const answers = await answersOf(settings, look, async (client) => ({
    ...(await client.slow()),
    ...(withoutLog ? { events: [] } : await client.events()),
  }));
  const explain = (request: LoggedRequest & { through: string }): Row => {
    const { through, waitedFor, tookMs } = request;
    const beganMs = clusterTime(look, through, request.atMs);
    const sinceBegin = (node: string, atMs: number) => clusterTime(look, node, atMs) - beganMs;
    const commits = (request.operation === 'put' ? waitedFor : []).flatMap((node) =>
      (answers.get(node)?.commits ?? [])
        .filter((commit) => {
          const endedMs = sinceBegin(node, commit.atMs + commit.tookMs);
          const syncBeganMs = endedMs - commit.syncMs;
          return syncBeganMs > -CLOCK_SLACK_MS && endedMs < tookMs + CLOCK_SLACK_MS;
        })
        .sort((a, b) => b.tookMs - a.tookMs),
    );
    const events = [...new Set([through, ...waitedFor])]
      .flatMap((node) => (answers.get(node)?.events ?? []).map((event) => ({ node, ...event })))
      .filter(({ node, atMs, level }) => {
        const ms = sinceBegin(node, atMs);
        return level !== 'info' && ms > -EVENTS_WITHIN_MS && ms < tookMs + EVENTS_WITHIN_MS;
      });
    return { ...request, commit: commits[0], events };
  };
  const rows = [...answers]
    .flatMap(([through, lists]) =>
      lists[failed ? 'failed' : 'slow'].map((one) => ({ ...one, through })),
    )
    .filter(
      ({ through, waitedFor }) => only === undefined || [through, ...waitedFor].includes(only),
    )
    .sort((a, b) => (failed ? b.atMs - a.atMs : b.tookMs - a.tookMs))
    .slice(0, limit)
    .map(explain);
  const nodes = look.nodes.map((node) => ({ ...node, slow: answers.get(node.id) }));
  return { rows, notes: Array.from(hotKeys({ ...look, nodes }), ({ sentence }) => sentence) };
}

export function details({ code, replicas, commit, traceId }: Row): string {
  const parts = code === 'OK' ? [] : [code, ...replicas];
  if (commit !== undefined) {
    const { tookMs, lookupMs, syncMs, writes } = commit;
    const phases = { sync: syncMs, lookup: lookupMs, queue: tookMs - lookupMs - syncMs };
    for (const [phase, ms] of Object.entries(phases)) {
      if (ms > tookMs / 20) parts.push(`${phase} ${formatMs(ms)}`);
    }
    if (writes > 1) parts.push(`with ${formatItems(writes - 1, 'other write')}`);
  }
  if (traceId !== '') parts.push(`trace ${traceId}`);
  return parts.join(', ');
}
