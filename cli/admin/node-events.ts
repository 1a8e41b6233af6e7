// Reads the recent log lines (events) that each node keeps in memory, and merges them into one
// timeline for `kvctl events`, `kvctl top` and the web console.

import { MAX_RETAINED_LOG_LINES } from '../../src/observe/event-log.js';
import type { LoggedEvent } from '../../src/wire/messages/reports.js';
import { printable } from '../output/byte-text.js';
import { formatIsoTime } from '../output/entry-view.js';
import type { Settings } from '../options/settings.js';
import { queryAllNodes, toClusterTime, type ClusterStatus } from './cluster-status.js';

export type NodeEvent = LoggedEvent & { readonly node: string };

/**
 * Events that were already fetched, by the node's writer id, so that a restart invalidates the
 * entry.
 */
export type EventCache = Map<string | undefined, LoggedEvent[]>;

/**
 * Returns the events of all nodes in time order. It fetches only those that are not in `cache`, and
 * updates the cache.
 */
export async function readEvents(
  settings: Settings,
  status: ClusterStatus,
  cache: EventCache = new Map(),
): Promise<NodeEvent[]> {
  const writerByNode = new Map(status.nodes.map(({ id, report }) => [id, report?.writer]));
  const currentWriters = new Set(writerByNode.values());
  for (const writer of cache.keys()) if (!currentWriters.has(writer)) cache.delete(writer);
  const responses = await queryAllNodes(settings, status, async (client, id) => {
    const cachedEvents = cache.get(writerByNode.get(id)) ?? [];
    const lastSequence = cachedEvents.at(-1)?.sequence ?? 0;
    const { events: newEvents } = await client.events(lastSequence);
    // Keep only the newest lines, as many as the node itself retains.
    const events = [...cachedEvents, ...newEvents].slice(-MAX_RETAINED_LOG_LINES);
    cache.set(writerByNode.get(id), events);
    return { events };
  });
  return mergeEventsByTime(status, responses);
}

/** Sorts by time, corrected for clock offsets. Each event keeps the time of its node's log. */
export function mergeEventsByTime(
  status: ClusterStatus,
  responses: Map<string, { events: LoggedEvent[] }>,
): NodeEvent[] {
  // Converting time 0 gives the amount to add to a node's times to get the cluster's median clock.
  const offsets = new Map(status.nodes.map(({ id }) => [id, toClusterTime(status, id, 0)]));
  const timeOf = ({ node, atMs }: NodeEvent) => atMs + (offsets.get(node) ?? 0);
  return [...responses]
    .flatMap(([node, { events }]) => events.map((event) => ({ node, ...event })))
    .sort((a, b) => timeOf(a) - timeOf(b));
}

export function formatEventLine({ atMs, node, level, event, message, traceId }: NodeEvent): string {
  const text = traceId === '' ? message : `${message} (trace ${traceId})`;
  return `${printable([formatIsoTime(atMs), node, level.padEnd(5), event.padEnd(18), text].join('  '))}\n`;
}
