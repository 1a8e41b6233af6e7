import type { Span } from '../../src/wire/messages/reports.js';
import type { Settings } from '../options/settings.js';
import { queryAllNodes, type ClusterStatus } from './cluster-status.js';

/** Collects the spans of one trace from all nodes, for `kvctl trace` and the web console. */
export async function readSpans(
  settings: Settings,
  status: ClusterStatus,
  traceId: string,
): Promise<Span[]> {
  const responses = await queryAllNodes(settings, status, (client) => client.trace(traceId));
  return [...responses.values()].flatMap(({ spans }) => spans);
}
