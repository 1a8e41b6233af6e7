// The client side of one gRPC call, implemented directly on `node:http2`. It sends the request
// headers, and converts the way the stream ends (a gRPC status, a proxy's HTTP error or a reset)
// into a KvError.

import { STATUS_CODES } from 'node:http';
import type {
  ClientHttp2Session,
  ClientHttp2Stream,
  Http2Stream,
  IncomingHttpHeaders,
  OutgoingHttpHeaders,
} from 'node:http2';
import { unescape } from 'node:querystring';
import { KvError, PROXY_ADVICE, type ErrorCode, type Outcome } from '../../core/errors.js';
import type { FrameWriter } from '../messages/frame-writer.js';
import { errorFromStatus } from '../messages/status.js';
import type { DialTarget, Transport } from './transport.js';

/**
 * A proxy treats a whole long-lived stream as one request body, so the stream can hit its size
 * limit.
 */
const BODY_LIMIT_HINT =
  'it limits the size of a body (HTTP 413; nginx needs client_max_body_size 0)';

/**
 * A proxy's HTTP statuses that a retry would receive again (grpc/doc/http-grpc-status-mapping.md).
 * All others map to UNAVAILABLE.
 */
const NON_RETRYABLE_STATUSES: Readonly<Record<number, ErrorCode>> = {
  401: 'UNAUTHENTICATED',
  403: 'FORBIDDEN',
  404: 'NOT_SUPPORTED',
};

interface Http2Connection extends Pick<Transport, 'failure'> {
  readonly target: DialTarget;
  readonly session: ClientHttp2Session;
}

export interface GrpcCallOptions {
  readonly path: string;
  readonly headers?: OutgoingHttpHeaders;
  /**
   * The outcome to report for a failure if the node did not state one: `none` if the call cannot
   * have changed anything, otherwise `unknown`.
   */
  readonly outcome: Outcome;
  /** Returns the number of request bytes sent so far, for error messages. */
  sentBytes(): number;
  /**
   * Called once, after the last message. Any data that arrives after a failure is not from a node.
   */
  onEnd(failure: KvError | undefined): void;
}

/**
 * Starts a gRPC call (grpc/doc/PROTOCOL-HTTP2.md), and returns the stream on which the caller
 * writes and reads messages. The grpc-js client is not used, because it imposes its own
 * reconnection policy and hides a proxy's response.
 */
export function beginCall(connection: Http2Connection, call: GrpcCallOptions): ClientHttp2Stream {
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
  /**
   * Describes the proxy, if there is one. Nodes send no `server` header, so that header identifies
   * a proxy.
   */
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
    // A call that ends without a message may put its status in the headers ("Trailers-Only").
    if (headers['grpc-status'] !== undefined) trailers = headers;
    else if (status !== 200 || !headers['content-type']?.startsWith('application/grpc')) {
      const response = `${proxy ?? 'a proxy'} answered HTTP ${status} ${STATUS_CODES[status] ?? ''}`;
      const code = NON_RETRYABLE_STATUSES[status];
      const details = { outcome, node, advice: PROXY_ADVICE };
      if (code !== undefined) end(new KvError(code, `${node}: ${response}`, details));
      else
        fail(
          `${response}; ${status === 413 ? BODY_LIMIT_HINT : 'it did not relay a response from a node'}`,
        );
    }
  });
  stream.on('trailers', (headers: IncomingHttpHeaders) => (trailers = headers));
  const onStreamEnd = (): void => {
    if (trailers !== undefined) return end(parseTrailers(trailers, node, proxy, outcome));
    if (connection.session.destroyed || connection.failure !== undefined)
      return fail('the connection broke');
    const abortText = `aborted the call after ${call.sentBytes()} bytes`;
    // A proxy that has started its response can only reset the stream, whatever the reason.
    fail(
      proxy === undefined
        ? `it ${abortText}`
        : `${proxy} ${abortText}: it lost its connection to the node, or ${BODY_LIMIT_HINT}`,
    );
  };
  // Errors can be ignored, because `close` always follows.
  return stream
    .on('error', () => {})
    .on('end', onStreamEnd)
    .on('close', onStreamEnd);
}

/** Writes a frame without copying it, on a client or a server. Ignores an ended stream. */
export function writeFrame(stream: Http2Stream, frame: FrameWriter, onWritten: () => void): void {
  if (!stream.writable) return;
  const pieces = frame.toGrpcChunks();
  const last = pieces.pop();
  if (pieces.length > 0) stream.cork();
  for (const piece of pieces) stream.write(piece);
  stream.write(last, onWritten);
  if (pieces.length > 0) stream.uncork();
}

/** Returns the error that the gRPC trailers describe, or undefined for status 0 (OK). */
function parseTrailers(
  trailers: IncomingHttpHeaders,
  endpoint: string,
  proxy: string | undefined,
  outcome: Outcome,
): KvError | undefined {
  const code = Number(trailers['grpc-status']);
  if (code === 0) return undefined;
  const details = unescape(String(trailers['grpc-message'] ?? `gRPC status ${code}`));
  return errorFromStatus({ code, details, trailers }, endpoint, outcome, proxy);
}
