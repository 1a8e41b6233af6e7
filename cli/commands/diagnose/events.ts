import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../../src/core/errors.js';
import type { LoggedEvent } from '../../../src/wire/messages/reports.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { isJson, note, printRows, writeData } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import {
  queryAllNodesSettled,
  refreshStatus,
  type ClusterStatus,
} from '../../admin/cluster-status.js';
import { KvCommand } from '../../options/kv-command.js';
import {
  type NodeEvent,
  readEvents,
  mergeEventsByTime,
  formatEventLine,
} from '../../admin/node-events.js';

const POLL_INTERVAL_MS = 1_000;

/** Defines `kvctl events`, which merges the log lines that the nodes keep in memory. */
export function eventsCommand(): KvCommand {
  return new KvCommand('events', 'show the last 1,000 log lines of every node, ordered by time')
    .option('-f, --follow', 'keep printing new lines, polling once per second')
    .run(async (settings, { follow }: { follow?: true }) => {
      const status = await fetchClusterStatus(settings);
      const events = await readEvents(settings, status);
      // A JSON array would never be closed, so --follow prints one JSON object per line.
      const output = follow && settings.output === 'json' ? 'jsonl' : settings.output;
      const print = (rows: NodeEvent[]) =>
        isJson(output)
          ? printRows(output, /* columns */ [], rows)
          : writeData(rows.map(formatEventLine).join(''));
      await print(events);
      if (follow)
        for await (const more of followEvents(settings, status, events)) await print(more);
    });
}

/** Polls all nodes every second, forever, and yields the events that have not been shown yet. */
async function* followEvents(
  settings: Settings,
  initialStatus: ClusterStatus,
  shown: NodeEvent[],
): AsyncIterable<NodeEvent[]> {
  const lastEventByNode = new Map<string, LoggedEvent>(shown.map((event) => [event.node, event]));
  let status = initialStatus;
  let isDisconnected = false;
  for (;;) {
    await sleep(POLL_INTERVAL_MS);
    try {
      status = await refreshStatus(settings, status);
      isDisconnected = false;
    } catch (error) {
      if (!(error instanceof KvError) || !error.retryable) throw error;
      if (!isDisconnected) note('warning: no node is responding; retrying');
      isDisconnected = true;
    }
    const { responses } = await queryAllNodesSettled(settings, status, (client) => client.events());
    for (const [node, { events }] of responses) {
      // Drop all events up to the last one shown. If the node has restarted, that event is not
      // found (index -1), so nothing is dropped.
      const { sequence, atMs } = lastEventByNode.get(node) ?? {};
      const lastShownIndex = events.findIndex((e) => e.sequence === sequence && e.atMs === atMs);
      events.splice(0, lastShownIndex + 1);
      for (const event of events) lastEventByNode.set(node, event);
    }
    yield mergeEventsByTime(status, responses);
  }
}
