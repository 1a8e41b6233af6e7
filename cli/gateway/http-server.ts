// The gateway's HTTP server: its timeouts, its shutdown, and its responses to malformed HTTP.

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
import { setTimeout as sleep } from 'node:timers/promises';
import type { TlsOptions, TLSSocket } from 'node:tls';
import { getRequestListener } from '@hono/node-server';
import { invalidArgument } from '../../src/core/errors.js';
import { listenOptions } from '../../src/wire/server/listen.js';
import { refusalError } from '../output/failure.js';
import { createApp } from './app.js';
import { MAX_CONNECTIONS } from './connections.js';
import type { GatewayContext } from './context.js';
import type { GatewayFlags } from './flags.js';
import type { GatewayLog } from './gateway-log.js';
import { HttpError, PROBLEM_TYPE, toProblem } from './problem.js';
import { preserveRawTarget } from './route.js';

const MAX_PIPELINED_REQUESTS = 64;
/** Leaves room for the longest percent-encoded key, plus a cursor or an event id. */
const MAX_HEADER_BYTES = 64 * 1024;
/** How long a client may take to send a request. */
const RECEIVE_TIMEOUT_MS = 30_000;
/** During a shutdown, how long idle connections stay open for requests that are on their way. */
const LINGER_MS = 1_000;

export function createHttpServer(context: GatewayContext, tls: TlsOptions | undefined): Server {
  const { flags, connections, certificates, log } = context;
  const options: ServerOptions = {
    maxHeaderSize: MAX_HEADER_BYTES,
    requestTimeout: RECEIVE_TIMEOUT_MS,
    // How often Node.js enforces `requestTimeout`, in milliseconds.
    connectionsCheckingInterval: 1_000,
    keepAliveTimeout: flags.idleTimeout,
    // The application checks the Host header itself, and exempts health checks.
    requireHostHeader: false,
  };
  const server: Server = tls
    ? createSecureServer({ ...options, ...tls, handshakeTimeout: RECEIVE_TIMEOUT_MS })
    : createServer(options);
  server.setTimeout(flags.idleTimeout, (socket) => {
    // Close an inactive connection if it has no request, or if its client is not reading. A wait
    // for a lock or a job has no traffic either, but has its own deadline, as does an upload.
    if (!getCurrentResponse(socket) || socket.writableLength > 0) socket.destroy();
  });
  // Node.js already discards unread bodies, within `requestTimeout`.
  const handle = getRequestListener(createApp(context).fetch, { autoCleanupIncoming: false });
  server.on(
    'request',
    // `preserveRawTarget` hides the URL from Hono's parser, which would alter some keys.
    serializePipelined((incoming, outgoing) => void handle(preserveRawTarget(incoming), outgoing)),
  );
  server.on(tls ? 'secureConnection' : 'connection', (socket: Socket) => {
    certificates.add(socket);
    connections.add(socket);
  });
  if (tls) server.on('connection', (socket: Socket) => connections.addHandshake(socket));
  server.on('clientError', (error, socket) => respondToInvalidHttp(error, socket as Socket));
  server.prependListener('tlsClientError', (error: Error, socket: TLSSocket) =>
    logFailedHandshake(log, error, socket),
  );
  server.on('error', ({ code, message }: NodeJS.ErrnoException) => {
    // `listen` reports the errors of startup.
    if (!server.listening) return;
    log.writeCombined('warn', 'gateway.refused', `cannot accept a connection: ${message}`, {
      code,
    });
  });
  return server;
}

/** Returns the server's `HOST:PORT`. */
export async function listen(server: Server, { host, port }: GatewayFlags): Promise<string> {
  server.listen({ ...listenOptions(host, port), backlog: MAX_CONNECTIONS });
  await once(server, 'listening').catch(({ code = 'INTERNAL', message }: NodeJS.ErrnoException) => {
    const advice = code === 'EADDRINUSE' ? 'Choose another --port.' : 'Check --host and --port.';
    throw refusalError(code, `the gateway cannot start: ${message}`, advice);
  });
  return `${isIPv6(host) ? `[${host}]` : host}:${(server.address() as AddressInfo).port}`;
}

/**
 * Stops accepting connections, and waits briefly for the open ones to close. The HTTP server's own
 * `close` would cut off idle connections at once, although a request may be on its way. So only the
 * TCP listener is closed, and each further response tells the client to close its connection.
 */
export async function stopAccepting(server: Server): Promise<void> {
  const closed = new Promise((resolve) => void TcpServer.prototype.close.call(server, resolve));
  await Promise.race([closed, sleep(LINGER_MS, undefined, { ref: false })]);
}

/** Node.js has no public way to get the response that a socket is working on. */
function getCurrentResponse(socket: Socket): ServerResponse | null | undefined {
  return Reflect.get(socket, '_httpMessage') as ServerResponse | null | undefined;
}

function logFailedHandshake(
  log: GatewayLog,
  error: NodeJS.ErrnoException,
  socket: TLSSocket,
): void {
  // Node.js reports a rejected certificate as a reset, and keeps the cause as a string.
  const code = (socket.authorizationError as unknown as string | null) ?? error.code;
  // A balancer's check that only opens a connection is not a refusal.
  if (code === 'ECONNRESET') return;
  const fields = { code, from: socket.remoteAddress };
  log.writeCombined('warn', 'gateway.refused', `a TLS handshake failed: ${code}`, fields);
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

/** Responds to a request that Node.js could not parse or did not receive in time. */
function respondToInvalidHttp(error: NodeJS.ErrnoException, socket: Socket): void {
  // A connection that has sent nothing yet is left to the idle timeout. If an error were written
  // now, the client would take it for the response to its first request.
  if (error.code === 'ERR_HTTP_REQUEST_TIMEOUT' && socket.bytesRead === 0) return;
  // If an earlier request is still running, the client would mistake this error for its response.
  const current = getCurrentResponse(socket);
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
