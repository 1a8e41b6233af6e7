// What the nodes remember: `kvctl slow`, `events` and `trace show` as rows for the page.

import { readEvents } from '../observe/events.js';
import type { Look } from '../observe/look.js';
import { details, readSlow } from '../observe/slow.js';
import { labelOf, placeSpans } from '../observe/trace-view.js';
import { readSpans } from '../observe/trace.js';
import { bytesToDisplay, printable } from '../output/byte-text.js';
import type { Settings } from '../settings.js';
import type { Input, Output } from './api.js';
import type { ClusterWatch } from './cluster-watch.js';

const MAX_REQUESTS = 50;
const MAX_LINES = 200;
const MAX_SPANS = 500;

export function requestRows(
  watch: ClusterWatch,
  { failed }: Input<'requests'>,
): Promise<Output<'requests'>> {
  return gather(watch, async (settings, look) => {
    const options = { limit: MAX_REQUESTS, ...(failed && { failed }) };
    const { rows, notes } = await readSlow(settings, look, options);
    return {
      notes,
      rows: rows.map((row) => {
        const { atMs, tookMs, operation, level, through, waitedFor, traceId } = row;
        const shown = { label: bytesToDisplay(row.key), details: details({ ...row, traceId: '' }) };
        return { atMs, tookMs, operation, level, through, waitedFor, traceId, ...shown };
      }),
    };
  });
}

/** The newest line comes first. */
export function logRows(
  watch: ClusterWatch,
  { node, text, warningsOnly }: Input<'log'>,
): Promise<Output<'log'>> {
  return gather(watch, async (settings, look) => {
    const nodes = look.nodes.filter(({ id }) => node === '' || id === node);
    const events = nodes.length > 0 ? await readEvents(settings, { ...look, nodes }) : [];
    const rows = events
      .filter(({ level }) => !warningsOnly || level !== 'info')
      .filter(({ event, message }) =>
        `${event} ${message}`.toLowerCase().includes(text.toLowerCase()),
      )
      .slice(-MAX_LINES)
      .reverse()
      .map((line) => ({ ...line, message: printable(line.message) }));
    return { rows };
  });
}

export function traceRows(watch: ClusterWatch, { id }: Input<'trace'>): Promise<Output<'trace'>> {
  return gather(watch, async (settings, look) => {
    const { rows, wholeMs } = placeSpans(await readSpans(settings, id.toLowerCase(), look));
    return {
      wholeMs,
      rows: rows.slice(0, MAX_SPANS).map(({ span, depth, fromMs }) => {
        const { node, tookMs, error, kind } = span;
        return {
          label: labelOf(span),
          node,
          depth,
          fromMs,
          tookMs,
          error,
          isCall: kind === 'CLIENT',
        };
      }),
    };
  });
}

async function gather<T>(
  watch: ClusterWatch,
  read: (settings: Settings, look: Look) => Promise<T>,
): Promise<T & { leftOut: string[] }> {
  const leftOut: string[] = [];
  const onLeftOut = (id: string, reason: string) => void leftOut.push(`${id}: ${reason}`);
  return { ...(await read({ ...watch.settings, onLeftOut }, await watch.recent())), leftOut };
}
