import { STATUS_CODES } from 'node:http';
import type { ClientHttp2Stream, IncomingHttpHeaders, OutgoingHttpHeaders } from 'node:http2';
import { unescape } from 'node:querystring';
import { KvError, PROXY_ADVICE, type ErrorCode, type Outcome } from '../../core/errors.js';
import { errorOf } from '../messages/status.js';
import type { NodeConnection } from './node-connection.js';

/** To a proxy, a whole channel is one body. */
const BODY_LIMIT = 'it limits the size of a body (HTTP 413; nginx needs client_max_body_size 0)';

/**
 * The answers of a proxy that another attempt would get too (grpc/doc/http-grpc-status-mapping.md).
 * All others count as UNAVAILABLE.
 */
const REFUSALS: Readonly<Record<number, ErrorCode>> = {
  401: 'UNAUTHENTICATED',
  403: 'FORBIDDEN',
  404: 'NOT_SUPPORTED',
};

export interface GrpcCallOptions {
  readonly path: string;
  readonly headers?: OutgoingHttpHeaders;
  /** Assumed for a failure if the node did not report one. */
  readonly outcome: Outcome;
  /** The bytes of the request so far. */
  sentBytes(): number;
  /** Called once, after the last message. Data that follows a failure is not from a node. */
  onEnd(failure: KvError | undefined): void;
}

/**
 * Begins a gRPC call (grpc/doc/PROTOCOL-HTTP2.md). The caller writes and reads its messages. The
 * client of grpc-js is not used: it dials by rules of its own, and hides what a proxy has answered.
 */
export function beginCall(connection: NodeConnection, call: GrpcCallOptions): ClientHttp2Stream {
  const { endpoint: node, tls } = connection.target;
  const { outcome } = call;
  const stream = connection.session.request({
    ':method': 'POST',
    ':scheme': tls === undefined ? 'http' : 'https',
    ':authority': node,
    ':path': call.path,
    'content-type': 'application/grpc',
    te: 'trailers',
    ...call.headers,
  });
  /** Nodes send no `server` header. */
  let proxy: string | undefined;
  let trailers: IncomingHttpHeaders | undefined;
  let hasEnded = false;
  const end = (failure: KvError | undefined): void => {
    if (!hasEnded) call.onEnd(failure);
    hasEnded = true;
  };
  const fail = (what: string): void =>
    end(new KvError('UNAVAILABLE', `${node}: ${what}`, { outcome, node }));

  stream.on('response', (headers) => {
    const { ':status': status = 0, server } = headers;
    if (server !== undefined) proxy = `the proxy ${String(server)}`;
    if (headers['grpc-status'] !== undefined) trailers = headers;
    else if (status !== 200 || !headers['content-type']?.startsWith('application/grpc')) {
      const answer = `${proxy ?? 'a proxy'} answered HTTP ${status} ${STATUS_CODES[status] ?? ''}`;
      const code = REFUSALS[status];
      const details = { outcome, node, advice: PROXY_ADVICE };
      if (code !== undefined) end(new KvError(code, `${node}: ${answer}`, details));
      else
        fail(`${answer}; ${status === 413 ? BODY_LIMIT : 'it has passed on no answer of a node'}`);
    }
  });
  stream.on('trailers', (headers: IncomingHttpHeaders) => (trailers = headers));
  const onOver = (): void => {
    if (trailers !== undefined) return end(failureIn(trailers, node, proxy, outcome));
    if (connection.session.destroyed || connection.failure !== undefined)
      return fail('the connection broke');
    const cut = `cut the call after ${call.sentBytes()} bytes`;
    // A proxy that has begun its answer can only reset the stream, whatever its reason.
    fail(
      proxy === undefined ? `it ${cut}` : `${proxy} ${cut}: it has lost the node, or ${BODY_LIMIT}`,
    );
  };
  // An error is followed by `close`.
  return stream
    .on('error', () => {})
    .on('end', onOver)
    .on('close', onOver);
}

function failureIn(
  trailers: IncomingHttpHeaders,
  endpoint: string,
  proxy: string | undefined,
  outcome: Outcome,
): KvError | undefined {
  const code = Number(trailers['grpc-status']);
  if (code === 0) return undefined;
  const details = unescape(String(trailers['grpc-message'] ?? `gRPC status ${code}`));
  return errorOf({ code, details, trailers }, endpoint, outcome, proxy);
}
