// The web console's `requests`, `log` and `trace` calls. They return the same data as `kvctl slow`,
// `events` and `trace show`, as table rows.

import { readEvents, type KnownEvents } from '../admin/node-events.js';
import type { Look } from '../admin/look.js';
import { details, readSlow } from '../admin/slow-requests.js';
import { labelOf, placeSpans } from '../admin/trace-view.js';
import { readSpans } from '../admin/trace-spans.js';
import { printable } from '../output/byte-text.js';
import { formatNames } from '../output/format.js';
import type { Settings } from '../options/settings.js';
import type { CallInput } from './api.js';
import type { ClusterWatch } from './cluster-watch.js';
import { keyText } from './key-text.js';

const MAX_REQUESTS = 50;
const MAX_LINES = 200;
const MAX_SPANS = 500;

export function requestRows(watch: ClusterWatch, { failed }: CallInput<'requests'>) {
  return gather(watch, async (settings, look) => {
    const options = { limit: MAX_REQUESTS, withoutLog: true, ...(failed && { failed }) } as const;
    const { rows, notes } = await readSlow(settings, look, options);
    const shown = rows.map((row) => ({
      ...row,
      key: keyText(row.key),
      details: details({ ...row, traceId: '' }),
    }));
    return { rows: shown, warnings: notes };
  });
}

/** Returns the matching log lines, newest first. `cache` holds the lines fetched earlier. */
export function logRows(watch: ClusterWatch, filter: CallInput<'log'>, known: KnownEvents) {
  return gather(watch, async (settings, look) => {
    const text = filter.text.toLowerCase();
    const rows = (await readEvents(settings, look, known))
      .filter(({ node }) => filter.node === '' || node === filter.node)
      .filter(({ level }) => !filter.warningsOnly || level !== 'info')
      .filter(({ event, message }) => `${event} ${message}`.toLowerCase().includes(text))
      .slice(-MAX_LINES)
      .reverse()
      .map((line) => ({ ...line, message: printable(line.message) }));
    return { rows };
  });
}

export function traceRows(watch: ClusterWatch, { id }: CallInput<'trace'>) {
  return gather(watch, async (settings, look) => {
    const { rows, wholeMs } = placeSpans(await readSpans(settings, look, id.toLowerCase()));
    const shown = rows.slice(0, MAX_SPANS).map(({ span, ...place }) => {
      const { node, tookMs, error, kind } = span;
      return { ...place, label: labelOf(span), node, tookMs, error, isCall: kind === 'CLIENT' };
    });
    return { rows: shown, wholeMs };
  });
}

/** Runs `read`, and adds a warning that names the nodes whose data is missing from the result. */
async function gather<T extends { rows: unknown; warnings?: string[] }>(
  watch: ClusterWatch,
  read: (settings: Settings, look: Look) => Promise<T>,
): Promise<T & { warnings: string[] }> {
  const leftOut = new Map<string, string>();
  const onLeftOut = (id: string, reason: string) => void leftOut.set(id, reason);
  const found = await read({ ...watch.settings, onLeftOut }, await watch.recent());
  const [reason] = leftOut.values();
  const silent = reason ? [`Left out: ${formatNames([...leftOut.keys()])} (${reason}).`] : [];
  return { ...found, warnings: [...silent, ...(found.warnings ?? [])] };
}
