import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../../src/core/errors.js';
import type { LoggedEvent } from '../../../src/wire/messages/reports.js';
import { reportNodes } from '../../admin/node-reports.js';
import { isJson, note, printRows, writeData } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { askEach, lookAgain, type Look } from '../../admin/look.js';
import { KvCommand } from '../../options/kv-command.js';
import { type NodeEvent, readEvents, inOrder, eventLine } from '../../admin/node-events.js';

/** Defines `kvctl events`, which merges the log lines that the nodes keep in memory. */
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

/** Polls all nodes every second, forever, and yields the events that have not been shown yet. */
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
      // Drop all events up to the last one shown. After a restart that one is not found, so all are
      // new.
      const { sequence, atMs } = last.get(node) ?? {};
      events.splice(0, events.findIndex((e) => e.sequence === sequence && e.atMs === atMs) + 1);
      for (const event of events) last.set(node, event);
    }
    yield inOrder(look, answers);
  }
}
