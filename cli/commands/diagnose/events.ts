import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../../src/core/errors.js';
import { KEPT_LINES } from '../../../src/observe/event-log.js';
import type { LoggedEvent } from '../../../src/wire/messages/reports.js';
import { printable } from '../../output/byte-text.js';
import { isoTime } from '../../output/entry-view.js';
import { reportNodes } from '../../admin/node-reports.js';
import { isJson, note, printRows, writeData } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { answersOf, askEach, clusterTime, lookAgain, type Look } from '../../admin/look.js';
import { KvCommand } from '../../options/kv-command.js';

export type NodeEvent = LoggedEvent & { readonly node: string };

export function eventsCommand(): KvCommand {
  return new KvCommand('events', 'show the last 1,000 log lines of every node, ordered by time')
    .option('-f, --follow', 'keep printing new lines, polling once per second')
    .run(async (settings, { follow }: { follow?: true }) => {
      const look = await reportNodes(settings);
      const events = await readEvents(settings, look);
      const output = follow && settings.output === 'json' ? 'jsonl' : settings.output;
      const print = (rows: NodeEvent[]) =>
        isJson(output) ? printRows(output, [], rows) : writeData(rows.map(eventLine).join(''));
      await print(events);
      if (follow) for await (const more of laterEvents(settings, look, events)) await print(more);
    });
}

/** The lines that were read before, by the writer id of the node's run. */
export type KnownEvents = Map<string | undefined, LoggedEvent[]>;

/** Asks only for lines that are not `known`, and brings that up to date. */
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
function inOrder(look: Look, answers: Map<string, { events: LoggedEvent[] }>): NodeEvent[] {
  const offsets = new Map(look.nodes.map(({ id }) => [id, clusterTime(look, id, 0)]));
  const timeOf = ({ node, atMs }: NodeEvent) => atMs + (offsets.get(node) ?? 0);
  return [...answers]
    .flatMap(([node, { events }]) => events.map((event) => ({ node, ...event })))
    .sort((a, b) => timeOf(a) - timeOf(b));
}

async function* laterEvents(
  settings: Settings,
  first: Look,
  shown: NodeEvent[],
): AsyncIterable<NodeEvent[]> {
  const last = new Map<string, LoggedEvent>(shown.map((event) => [event.node, event]));
  let look = first;
  for (let isLost = false; ;) {
    await sleep(1_000);
    try {
      look = await lookAgain(settings, look);
      isLost = false;
    } catch (error) {
      if (!(error instanceof KvError) || !error.retryable) throw error;
      if (!isLost) note('warning: no node answers; trying again');
      isLost = true;
    }
    const { answers } = await askEach(settings, look, (client) => client.events());
    for (const [node, { events }] of answers) {
      // After a restart the last line is not found, and all lines are new.
      const { sequence, atMs } = last.get(node) ?? {};
      events.splice(0, events.findIndex((e) => e.sequence === sequence && e.atMs === atMs) + 1);
      for (const event of events) last.set(node, event);
    }
    yield inOrder(look, answers);
  }
}

export function eventLine({ atMs, node, level, event, message, traceId }: NodeEvent): string {
  const text = traceId === '' ? message : `${message} (trace ${traceId})`;
  return `${printable([isoTime(atMs), node, level.padEnd(5), event.padEnd(18), text].join('  '))}\n`;
}
