// One HTTP request and its response: who sent the request, how much of the gateway's limits it
// holds, and how it ended. `app.ts` calls `admit`, then the route's handler, and finally `finish`.
// A *long request* is a watch, or a wait for a lock, job or queue. An *identity* is a certificate with
// which the gateway acts for the request, chosen by the request's token.

import { once } from 'node:events';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { linkToSignal, unlinkFromSignal } from '../../src/core/signals.js';
import { invalidArgument } from '../../src/core/errors.js';
import { decodeTraceParent, parseTraceParent } from '../../src/core/traceparent.js';
import { errorView } from '../output/failure.js';
import { formatBytes } from '../output/format.js';
import type { IdentityClient, Credential } from './clients.js';
import type { HttpConnection } from './connections.js';
import type { GatewayContext } from './context.js';
import {
  MAX_BUFFERED_BYTES,
  MAX_LEASE_REQUESTS,
  MAX_LONG_REQUESTS,
  MAX_REQUESTS,
} from './admission.js';
import { HttpError, toProblem, toTokenError } from './problem.js';
import type { RouteLabels } from './route-metrics.js';
import type { ProblemDetails } from './schemas.js';

/** A request may always buffer this much, so that slow large uploads cannot block small ones. */
const SMALL_BODY_BYTES = 64 * 1024;
const NO_ROUTE: RouteLabels = { method: '', path: '' };

export class HttpCall {
  route = NO_ROUTE;
  status = 200;
  /** Whether the request is a write with an Idempotency-Key. */
  hasIdempotencyKey = false;
  /**
   * The response headers. The defaults keep browsers from rendering a stored value, and caches from
   * keeping it.
   */
  readonly headers: Record<string, string> = {
    'x-content-type-options': 'nosniff',
    'cache-control': 'no-store',
  };
  readonly #startedMs = performance.now();
  #credential: Credential | undefined;
  #connection: HttpConnection | undefined;
  /** The limit that the request counts toward, once it is admitted. */
  #limitName: 'requests' | 'longRequests' | 'leaseRequests' | undefined;
  #bufferedBytes = 0;

  constructor(
    readonly incoming: IncomingMessage,
    readonly outgoing: ServerResponse,
    readonly context: GatewayContext,
  ) {}

  /** The request's identity. This and the methods that apply limits need {@link admit} first. */
  get client(): IdentityClient {
    return (this.#credential as Credential).client;
  }

  /** The sampled `traceparent` header in binary form, or undefined. */
  get traceparent(): Uint8Array | undefined {
    const header = this.incoming.headers['traceparent'];
    const bytes = typeof header === 'string' ? parseTraceParent(header) : undefined;
    return bytes?.length ? bytes : undefined;
  }

  /**
   * Finds the request's identity, and counts the request as in flight until {@link finish}. Throws
   * if the token is not accepted, or if too many requests are in flight. `keepsLease` marks a
   * request that renews or releases a lease, and has a separate limit.
   */
  admit(keepsLease = false): void {
    const { clients, connections, admission } = this.context;
    this.#credential = clients.authenticate(this.incoming.headers.authorization);
    const { name, usage } = this.client;
    const connection = (this.#connection = connections.get(this.incoming.socket));
    if (connection) connection.identity = name;
    const limitName = keepsLease ? 'leaseRequests' : 'requests';
    if (!admission.hasRoom(usage, limitName, 1))
      throw overloadedError(
        keepsLease
          ? `${MAX_LEASE_REQUESTS} renewals and releases in flight`
          : `${MAX_REQUESTS} requests in flight`,
      );
    admission.add(usage, (this.#limitName = limitName), 1);
    if (connection) connection.admitted++;
  }

  /**
   * Moves the request to the limit for long requests, and throws if that limit is reached. The
   * returned signal fires when the client disconnects or the gateway shuts down. It also fires when
   * the client's token loses its rights, and then has an HttpError as its reason.
   */
  admitAsLong(): AbortSignal {
    const { admission, draining } = this.context;
    const { client, removed } = this.#credential as Credential;
    removed.signal.throwIfAborted();
    if (!admission.hasRoom(client.usage, 'longRequests', 1))
      throw overloadedError(`${MAX_LONG_REQUESTS} watches and waits`);
    // The request stops counting as an ordinary one, which `admit` had made it.
    admission.add(client.usage, (this.#limitName = 'longRequests'), 1);
    admission.add(client.usage, 'requests', -1);
    const controller = new AbortController();
    if (draining.aborted || this.outgoing.closed) return AbortSignal.abort();
    // The gateway's shutdown, the removal of the token, and the nodes' rejection of the identity.
    const causes = [draining, removed.signal, client.nextRejection.signal];
    for (const cause of causes) linkToSignal(cause, controller);
    this.outgoing.once('close', () => {
      for (const cause of causes) unlinkFromSignal(cause, controller);
      controller.abort();
    });
    return controller.signal;
  }

  /**
   * Raises the bytes that count as buffered for this request to `bytes`. Throws if that would
   * exceed the limit on buffered bodies.
   */
  reserve(bytes: number): void {
    const { admission } = this.context;
    const { usage } = this.client;
    const extra = Math.max(bytes - this.#bufferedBytes, 0);
    if (bytes > SMALL_BODY_BYTES && !admission.hasRoom(usage, 'bufferedBytes', extra))
      throw overloadedError(`${formatBytes(MAX_BUFFERED_BYTES)} of bodies in flight`);
    this.hold(bytes);
  }

  /**
   * Like {@link reserve}, but never refuses. It is for bytes that must be sent anyway, and does
   * nothing if the request was not admitted.
   */
  hold(bytes: number): void {
    if (this.#limitName === undefined || bytes <= this.#bufferedBytes) return;
    this.context.admission.add(this.client.usage, 'bufferedBytes', bytes - this.#bufferedBytes);
    this.#bufferedBytes = bytes;
  }

  /** Stops counting this request's bytes as buffered. */
  releaseBytes(): void {
    this.context.admission.add(this.client.usage, 'bufferedBytes', -this.#bufferedBytes);
    this.#bufferedBytes = 0;
  }

  /**
   * Waits until the client has read enough of a streamed response. If too many streams are waiting
   * like this, one of them is closed.
   */
  async waitForReader(signal: AbortSignal): Promise<void> {
    const { admission } = this.context;
    // The stream counts as blocked only from the next event loop turn on. If the socket accepts the
    // data at once, the stream has drained by then.
    const blocked = setImmediate(() => admission.onStreamBlocked(this.client.usage, this.outgoing));
    try {
      await once(this.outgoing, 'drain', { signal });
    } finally {
      clearImmediate(blocked);
      admission.onStreamUnblocked(this.outgoing);
    }
  }

  /** Converts the error to problem details, and logs it if it concerns an operator. */
  report(error: unknown): ProblemDetails {
    // If the nodes reject a token's identity, its client gets a 401 instead of the SDK's error.
    const tokenError = this.context.flags.tokens === undefined ? undefined : toTokenError(error);
    const problem = toProblem(tokenError ?? error, this.hasIdempotencyKey);
    const { status, code, detail, outcome } = problem;
    const isRefusal = status === 401 || code === 'OTHER_SITE';
    if (status < 500 && status !== 429 && !isRefusal) return problem;
    const { route, traceparent } = this;
    this.context.log.writeCombined(
      status < 500 ? 'warn' : 'error',
      isRefusal ? 'gateway.refused' : 'gateway.failed',
      // The message of a bug includes its stack, which the client does not get.
      code === 'INTERNAL' ? errorView(error).message : detail,
      {
        status,
        code,
        outcome,
        method: route.method,
        route: route.path,
        identity: this.#credential?.client.name,
        from: this.incoming.socket.remoteAddress,
        trace_id: traceparent && decodeTraceParent(traceparent).traceId,
      },
    );
    return problem;
  }

  /** Called when the handler is done. Frees the request's resources once the response is sent. */
  finish(): void {
    const { admission, metrics } = this.context;
    const client = this.#credential?.client;
    const limitName = this.#limitName;
    const durationMs = performance.now() - this.#startedMs;
    metrics.observe(client?.name ?? '', this.route, this.status, durationMs);
    if (client === undefined || limitName === undefined) return;
    const release = (): void => {
      this.releaseBytes();
      admission.add(client.usage, limitName, -1);
      if (this.#connection) this.#connection.admitted--;
    };
    if (this.outgoing.closed) release();
    else this.outgoing.on('close', release);
  }

  /** Reads the whole body. A body that is too large is rejected without waiting for its end. */
  readBody(maxBytes: number): Promise<Buffer> {
    const { incoming } = this;
    // Chunks are copied into one buffer, because a list of tiny chunks would use far more memory.
    let buffer = Buffer.alloc(0);
    let size = 0;
    const ensureCapacity = (bytes: number): void => {
      if (bytes <= buffer.length) return;
      if (maxBytes === 0)
        throw invalidArgument('body', 'must be empty; parameters go in the query');
      if (bytes > maxBytes)
        throw new HttpError('TOO_LARGE', `body: the limit is ${maxBytes} bytes`);
      const capacity = Math.min(Math.max(bytes, 2 * buffer.length), maxBytes);
      this.reserve(capacity);
      buffer = Buffer.concat([buffer], capacity);
    };
    return new Promise((resolve, reject) => {
      rejectTransformedBody(incoming);
      ensureCapacity(Number(incoming.headers['content-length'] ?? 0));
      const fail = (error: unknown): void => {
        // The stream keeps flowing, which discards the rest of the body.
        incoming.off('data', onData);
        buffer = Buffer.alloc(0);
        reject(error);
      };
      const onData = (chunk: Buffer): void => {
        try {
          ensureCapacity(size + chunk.length);
          size += chunk.copy(buffer, size);
        } catch (error) {
          fail(error);
        }
      };
      incoming.on('data', onData).on('end', () => resolve(buffer.subarray(0, size)));
      incoming.on('error', () => fail(invalidArgument('body', 'is incomplete')));
    });
  }

  get hasBody(): boolean {
    const { headers } = this.incoming;
    return 'transfer-encoding' in headers || Number(headers['content-length']) > 0;
  }
}

/** Throws if the bytes that arrive are not the whole content. */
function rejectTransformedBody({ headers }: IncomingMessage): void {
  if ((headers['content-encoding'] ?? 'identity') !== 'identity')
    throw invalidArgument('content-encoding', 'is not supported');
  if ((headers['transfer-encoding']?.toLowerCase() ?? 'chunked') !== 'chunked')
    throw invalidArgument('transfer-encoding', 'must be chunked');
  if (headers['content-range'] !== undefined)
    throw invalidArgument('content-range', 'is not supported; send the whole value');
}

function overloadedError(limit: string): HttpError {
  return new HttpError('OVERLOADED', `the gateway has reached its limit of ${limit}`);
}
