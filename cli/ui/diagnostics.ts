// The web console's `requests`, `log` and `trace` calls. They return the same data as `kvctl slow`,
// `events` and `trace show`, as table rows.

import { readEvents, type EventCache } from '../admin/node-events.js';
import type { ClusterStatus } from '../admin/cluster-status.js';
import { formatSlowRequestDetails, fetchSlowRequests } from '../admin/slow-requests.js';
import { formatSpanLabel, placeSpans } from '../admin/trace-view.js';
import { readSpans } from '../admin/trace-spans.js';
import { printable } from '../output/byte-text.js';
import { joinNames } from '../output/format.js';
import type { Settings } from '../options/settings.js';
import type { CallInput } from './api.js';
import type { ClusterPoller } from './cluster-poller.js';
import { encodeKeyText } from './key-text.js';

const MAX_REQUESTS = 50;
const MAX_LINES = 200;
const MAX_SPANS = 500;

export function fetchRequestRows(poller: ClusterPoller, { failed }: CallInput<'requests'>) {
  return collectWithWarnings(poller, async (settings, status) => {
    // `withoutLog` skips the nodes' event logs, which would be most of the data transferred.
    const options = { limit: MAX_REQUESTS, withoutLog: true, ...(failed && { failed }) } as const;
    const { rows, notes } = await fetchSlowRequests(settings, status, options);
    const tableRows = rows.map((row) => ({
      ...row,
      key: encodeKeyText(row.key),
      // The page shows the trace id as a link, so it is left out of the text.
      details: formatSlowRequestDetails({ ...row, traceId: '' }),
    }));
    return { rows: tableRows, warnings: notes };
  });
}

/** Returns the matching log lines, newest first. `cache` holds the lines fetched earlier. */
export function fetchLogRows(poller: ClusterPoller, filter: CallInput<'log'>, cache: EventCache) {
  return collectWithWarnings(poller, async (settings, status) => {
    const text = filter.text.toLowerCase();
    const rows = (await readEvents(settings, status, cache))
      .filter(({ node }) => filter.node === '' || node === filter.node)
      .filter(({ level }) => !filter.warningsOnly || level !== 'info')
      .filter(({ event, message }) => `${event} ${message}`.toLowerCase().includes(text))
      .slice(-MAX_LINES)
      .reverse()
      .map((line) => ({ ...line, message: printable(line.message) }));
    return { rows };
  });
}

export function fetchTraceRows(poller: ClusterPoller, { id }: CallInput<'trace'>) {
  return collectWithWarnings(poller, async (settings, status) => {
    // `placeSpans` orders the spans as a tree, and gives each its depth and start time.
    const { rows, wholeMs } = placeSpans(await readSpans(settings, status, id.toLowerCase()));
    const tableRows = rows.slice(0, MAX_SPANS).map(({ span, ...place }) => {
      const { node, tookMs, error, kind } = span;
      return {
        ...place,
        label: formatSpanLabel(span),
        node,
        tookMs,
        error,
        isCall: kind === 'CLIENT',
      };
    });
    return { rows: tableRows, wholeMs };
  });
}

/** Runs `read`, and adds a warning that names the nodes whose data is missing from the result. */
async function collectWithWarnings<T extends { rows: unknown; warnings?: string[] }>(
  poller: ClusterPoller,
  read: (settings: Settings, status: ClusterStatus) => Promise<T>,
): Promise<T & { warnings: string[] }> {
  const skippedNodes = new Map<string, string>();
  const onMemberOmitted = (id: string, reason: string) => void skippedNodes.set(id, reason);
  const result = await read({ ...poller.settings, onMemberOmitted }, await poller.recentStatus());
  // The warning names all skipped nodes, but gives only the first one's reason.
  const [reason] = skippedNodes.values();
  const skippedWarning = reason
    ? [`Skipped: ${joinNames([...skippedNodes.keys()])} (${reason}).`]
    : [];
  return { ...result, warnings: [...skippedWarning, ...(result.warnings ?? [])] };
}
