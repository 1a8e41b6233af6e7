// Reads the recent log lines (events) that each node keeps in memory, and merges them into one
// timeline for `kvctl events`, `kvctl top` and the web console.

import { KEPT_LINES } from '../../src/observe/event-log.js';
import type { LoggedEvent } from '../../src/wire/messages/reports.js';
import { printable } from '../output/byte-text.js';
import { isoTime } from '../output/entry-view.js';
import type { Settings } from '../options/settings.js';
import { answersOf, clusterTime, type Look } from './look.js';

export type NodeEvent = LoggedEvent & { readonly node: string };

/** Events that were already fetched, by the node's writer id, which changes at each restart. */
export type KnownEvents = Map<string | undefined, LoggedEvent[]>;

/**
 * Returns the events of all nodes in time order. It fetches only those that are not in `cache`, and
 * updates the cache.
 */
export async function readEvents(
  settings: Settings,
  look: Look,
  known: KnownEvents = new Map(),
): Promise<NodeEvent[]> {
  const writers = new Map(look.nodes.map(({ id, report }) => [id, report?.writer]));
  const current = new Set(writers.values());
  for (const writer of known.keys()) if (!current.has(writer)) known.delete(writer);
  const answers = await answersOf(settings, look, async (client, id) => {
    const old = known.get(writers.get(id)) ?? [];
    const after = old.at(-1)?.sequence ?? 0;
    // Nodes of earlier releases send all their lines.
    const later = (await client.events(after)).events.filter(({ sequence }) => sequence > after);
    const events = [...old, ...later].slice(-KEPT_LINES);
    known.set(writers.get(id), events);
    return { events };
  });
  return inOrder(look, answers);
}

/** Sorts by time, corrected for clock offsets. Each event keeps the time of its node's log. */
export function inOrder(look: Look, answers: Map<string, { events: LoggedEvent[] }>): NodeEvent[] {
  const offsets = new Map(look.nodes.map(({ id }) => [id, clusterTime(look, id, 0)]));
  const timeOf = ({ node, atMs }: NodeEvent) => atMs + (offsets.get(node) ?? 0);
  return [...answers]
    .flatMap(([node, { events }]) => events.map((event) => ({ node, ...event })))
    .sort((a, b) => timeOf(a) - timeOf(b));
}

export function eventLine({ atMs, node, level, event, message, traceId }: NodeEvent): string {
  const text = traceId === '' ? message : `${message} (trace ${traceId})`;
  return `${printable([isoTime(atMs), node, level.padEnd(5), event.padEnd(18), text].join('  '))}\n`;
}
