// The route that streams a watch as server-sent events. Each event's id is the SDK's resume token,
// so a client can reconnect to any gateway.

import * as v from 'valibot';
import { viewOf, Watch } from '../../../src/client/internal.js';
import { invalidArgument, KvError } from '../../../src/core/errors.js';
import type { Change } from '../../../src/index.js';
import { checkPrefix } from '../../options/prefixes.js';
import { changeView } from '../../output/entry-view.js';
import type { HttpCall } from '../http-call.js';
import { HttpError } from '../problem.js';
import { defineRoute, EVENTS_TYPE, type HttpRoute } from '../route.js';
import { BYTES, FLAG, parameter } from '../schemas.js';

/** While there are no events, empty comment lines (`:`) keep the connection from timing out. */
const HEARTBEAT_MS = 5_000;
/** How long an `EventSource` waits before it reconnects. */
const RECONNECT_MS = 1_000;

const STREAM_HEADERS = {
  'content-type': `${EVENTS_TYPE}; charset=utf-8`,
  // Without this, nginx holds events back until its buffer is full.
  'x-accel-buffering': 'no',
  connection: 'close',
};

/** The SDK would take these two words as starting points instead of tokens. */
const EVENT_ID = parameter('the id of an event', (id) =>
  ['now', 'everything'].includes(id) ? undefined : id,
);

export const WATCH_ROUTE: HttpRoute = defineRoute({
  id: 'watchKeys',
  method: 'GET',
  path: '/v1/watch',
  summary:
    'Stream put, delete, reset and resolved events. With all=true, the existing keys come first.',
  parameters: {
    prefix: v.optional(BYTES, ''),
    all: v.optional(FLAG, 'false'),
    'last-event-id': v.optional(EVENT_ID),
  },
  response: EVENTS_TYPE,
  async handle(kv, { prefix, all, 'last-event-id': token }, call) {
    checkPrefix('prefix', prefix);
    if (call.incoming.method === 'HEAD') return undefined;
    // Watches have their own limit on requests in flight. The signal fires if the client
    // disconnects, the gateway shuts down, or the client loses its rights (with an HttpError as the
    // reason).
    const signal = call.admitAsLong();
    const from = token || (all ? 'everything' : 'now');
    // An event id advances only after a whole page of changes. A client whose connections are too
    // short for a full page would get the same events forever, so a resumed watch starts small.
    const firstPageSize = token ? 1 : undefined;
    const changes = new Watch(viewOf(kv), { prefix, from, signal }, firstPageSize);
    try {
      await sendEvents(changes as AsyncIterable<Change<Uint8Array>>, call, signal);
      return undefined;
    } catch (error) {
      // An error about `from` means that the SDK has rejected the resume token.
      if (!(error instanceof KvError && error.field === 'from')) throw error;
      throw invalidArgument(
        'last-event-id',
        'is not from a watch of this prefix and cluster; omit it, and pass all=true to start over',
      );
    }
  },
});

/**
 * Sends the changes until `signal` fires. The response starts only with the first event or
 * heartbeat, so that an invalid or forbidden watch still gets an error status.
 */
async function sendEvents(
  changes: AsyncIterable<Change<Uint8Array>>,
  call: HttpCall,
  signal: AbortSignal,
): Promise<void> {
  const { outgoing, headers } = call;
  const send = (text: string): boolean => {
    if (!outgoing.headersSent) {
      outgoing.writeHead(200, { ...headers, ...STREAM_HEADERS });
      outgoing.write(`retry: ${RECONNECT_MS}\n`);
    }
    heartbeat.refresh();
    return outgoing.write(text);
  };
  const heartbeat = setInterval(() => outgoing.writableLength > 0 || send(':\n'), HEARTBEAT_MS);
  try {
    for await (const change of changes) {
      const event = `id: ${change.token}\n${formatEvent(change.type, changeView(change))}`;
      // The SDK fetches changes on demand, so waiting here bounds the memory of a slow reader.
      if (!send(event)) await call.waitForReader(signal);
    }
  } catch (error) {
    const cause: unknown = signal.aborted ? signal.reason : error;
    // A shutdown always ends in status 200, because an `EventSource` gives up after any other.
    // Sending a comment line starts the response if necessary.
    if (signal.aborted && !(cause instanceof HttpError)) send(':\n');
    else if (outgoing.headersSent) send(formatEvent('problem', call.report(cause)));
    else throw cause;
  } finally {
    clearInterval(heartbeat);
  }
  // A client that does not read must not delay a shutdown.
  if (outgoing.writableNeedDrain) outgoing.destroy();
  else outgoing.end();
}

/**
 * Formats one event. Its data is escaped to ASCII, because some clients guess the charset, or end a
 * line at U+0085 or U+2028.
 */
function formatEvent(type: string, data: object): string {
  const json = JSON.stringify(data).replaceAll(
    /[^\0-~]/g,
    (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
  return `event: ${type}\ndata: ${json}\n\n`;
}
