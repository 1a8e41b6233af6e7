// The gateway's HTTP server: its connections, their limits, and its graceful shutdown.

import { once } from 'node:events';
import {
  createServer,
  type RequestListener,
  type Server,
  type ServerOptions,
  type ServerResponse,
} from 'node:http';
import { createServer as createSecureServer } from 'node:https';
import { isIPv6, Server as TcpServer, type AddressInfo, type Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';
import { getRequestListener } from '@hono/node-server';
import { bytesCodec, type Codec } from '../../../src/client/api/codecs/codec.js';
import { invalidArgument, messageOf } from '../../../src/core/errors.js';
import { withKv } from '../../options/connection.js';
import type { Settings } from '../../options/settings.js';
import { refusalError } from '../../output/failure.js';
import { formatItems } from '../../output/format.js';
import { note, writeData } from '../../output/output.js';
import { listenForInterrupt } from '../../process/interruption.js';
import { createApp } from './app.js';
import { Load } from './exchange.js';
import { HttpError, PROBLEM_TYPE, toProblem } from './problem.js';
import { preserveRawUrl } from './route.js';
import { DEFAULT_HOST, loadTlsOptions, type ListenFlags } from './security.js';

const MAX_CONNECTIONS = 4_096;
const MAX_PIPELINED_REQUESTS = 64;
/** Leaves room for the longest percent-encoded key, plus a cursor or an event id. */
const MAX_HEADER_BYTES = 64 * 1024;
/** How long a client may take to send a request. */
const RECEIVE_TIMEOUT_MS = 30_000;
/** Closes a connection that makes no progress. It exceeds the longest wait for a lock. */
const IDLE_TIMEOUT_MS = 75_000;
/** During a shutdown, how long idle connections stay open for requests that are on their way. */
const LINGER_MS = 1_000;

const SERVER_OPTIONS: ServerOptions = {
  maxHeaderSize: MAX_HEADER_BYTES,
  requestTimeout: RECEIVE_TIMEOUT_MS,
  connectionsCheckingInterval: 1_000,
  keepAliveTimeout: IDLE_TIMEOUT_MS,
};

/** Small Buffers come from a pool, which is cheaper than allocating a Uint8Array for each value. */
const POOLED_BYTES: Codec<Uint8Array> = { ...bytesCodec, decode: (bytes) => Buffer.from(bytes) };

/** Connects to the cluster, prints the gateway's URL, and serves until the process is interrupted. */
export async function serveGateway(settings: Settings, flags: ListenFlags): Promise<void> {
  const tls = loadTlsOptions(flags, settings.identity?.identity);
  const scheme = tls ? 'https' : 'http';
  await withKv(settings, async (kv) => {
    const load = new Load();
    const server: Server = tls
      ? createSecureServer({ ...SERVER_OPTIONS, ...tls, handshakeTimeout: RECEIVE_TIMEOUT_MS })
      : createServer(SERVER_OPTIONS);
    server.maxConnections = MAX_CONNECTIONS;
    server.timeout = IDLE_TIMEOUT_MS;
    const handleRequest = getRequestListener(
      createApp(kv.withCodec(POOLED_BYTES), load, scheme).fetch,
      {
        // Node.js already discards unread bodies, within `requestTimeout`.
        autoCleanupIncoming: false,
        errorHandler: respondToInvalidHost,
      },
    );
    server.on(
      'request',
      serializePipelined(
        (incoming, outgoing) => void handleRequest(preserveRawUrl(incoming), outgoing),
      ),
    );
    server.on('clientError', respondToInvalidHttp);
    const address = await listen(server, flags);
    server.on('error', (error) => note(`warning: a connection was not accepted: ${error.message}`));
    // With `once`, a second signal ends the process without waiting.
    using interrupt = listenForInterrupt('once');
    const interrupted = once(interrupt.signal, 'abort');
    note('The gateway is ready. /openapi.json describes its API. Press Ctrl-C to stop.');
    await writeData(`${scheme}://${address}\n`);
    await interrupted;
    await drain(server, load, settings.timeoutMs);
  });
}

/** Returns the server's `HOST:PORT`. */
async function listen(server: Server, { host = DEFAULT_HOST, port }: ListenFlags): Promise<string> {
  server.listen({ host, port, backlog: MAX_CONNECTIONS });
  await once(server, 'listening').catch(({ code = 'INTERNAL', message }: NodeJS.ErrnoException) => {
    const advice = code === 'EADDRINUSE' ? 'Choose another --port.' : 'Check --host and --port.';
    throw refusalError(code, `the gateway cannot start: ${message}`, advice);
  });
  return `${isIPv6(host) ? `[${host}]` : host}:${(server.address() as AddressInfo).port}`;
}

/** Stops accepting connections, and waits for the requests in flight. */
async function drain(server: Server, load: Load, timeoutMs: number): Promise<void> {
  load.startDraining();
  // The HTTP server's own `close` would cut off idle connections at once, although a request may
  // be on its way. Instead, each further response tells the client to close its connection.
  const closed = new Promise((resolve) => void TcpServer.prototype.close.call(server, resolve));
  note(`Stopping, with ${formatItems(load.inFlight, 'request')} in flight.`);
  await Promise.race([closed, sleep(LINGER_MS, undefined, { ref: false })]);
  // Renewing or releasing a lock takes two requests to the cluster.
  await Promise.race([load.waitUntilIdle(), sleep(2 * timeoutMs, undefined, { ref: false })]);
  if (load.inFlight > 0)
    note(
      `warning: ${formatItems(load.inFlight, 'request')} did not finish in time. A write among them may have taken effect.`,
    );
  server.closeAllConnections();
}

/**
 * Handles each connection's requests one at a time. Node.js would start pipelined requests at once,
 * so they could run out of order, and one client that never reads could pile up many responses.
 */
function serializePipelined(listener: RequestListener): RequestListener {
  const waitingCounts = new WeakMap<Socket, number>();
  return (incoming, outgoing) => {
    // A response gets its socket when the previous response is complete.
    if (outgoing.socket !== null) return listener(incoming, outgoing);
    const { socket } = incoming;
    const count = (waitingCounts.get(socket) ?? 0) + 1;
    if (count > MAX_PIPELINED_REQUESTS) return void socket.destroy();
    waitingCounts.set(socket, count);
    outgoing.once('socket', () => {
      waitingCounts.set(socket, (waitingCounts.get(socket) ?? 1) - 1);
      if (!socket.destroyed) listener(incoming, outgoing);
    });
  };
}

function respondToInvalidHost(error: unknown): Response {
  const problem = toProblem(invalidArgument('host', messageOf(error)));
  return Response.json(problem, {
    status: problem.status,
    headers: { 'content-type': PROBLEM_TYPE },
  });
}

/** Responds to a request that Node.js could not parse or did not receive in time. */
function respondToInvalidHttp(error: NodeJS.ErrnoException, socket: Duplex): void {
  // If an earlier request is still running, the client would mistake this error for its response.
  // Node.js has no public way to get a socket's current response.
  const current = Reflect.get(socket, '_httpMessage') as ServerResponse | null | undefined;
  const isBusy = current && (current.req.complete || current.headersSent);
  const problem = toProblem(describeInvalidHttp(error));
  const body = `${JSON.stringify(problem)}\n`;
  const head = `HTTP/1.1 ${problem.status} ${problem.title}\r\nconnection: close\r\ncontent-type: ${PROBLEM_TYPE}\r\ncontent-length: ${Buffer.byteLength(body)}`;
  if (socket.writable && !isBusy) socket.write(`${head}\r\n\r\n${body}`);
  socket.destroy();
}

function describeInvalidHttp({ code, message }: NodeJS.ErrnoException): Error {
  if (code === 'ERR_HTTP_REQUEST_TIMEOUT')
    return new HttpError('TIMED_OUT', `the request did not arrive within ${RECEIVE_TIMEOUT_MS} ms`);
  if (code === 'HPE_HEADER_OVERFLOW')
    return new HttpError('TOO_LARGE', `URL and headers: the limit is ${MAX_HEADER_BYTES} bytes`, {
      status: 431,
    });
  return invalidArgument('request', `must be HTTP/1.1 with a percent-encoded URL (${message})`);
}
