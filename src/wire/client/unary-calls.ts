// The transport under `UnaryClient`, the client that operator tools such as `kvctl` use. It makes
// unary and server-streaming gRPC calls to one node, directly over HTTP/2.
//
// 1. `call` or `callStreaming` encodes the request, and passes it to `UnaryCaller.run`.
// 2. `run` starts the timeout, and asks the `ConnectionManager` for a connection.
// 3. `RunningCall.send` opens an HTTP/2 stream, either at once or later from `onConnected`.
// 4. Each response message goes to `Request.onMessage`.
// 5. `settle` ends the call, when the stream ends, the timeout fires or the connection is lost.

import { constants, type ClientHttp2Stream, type OutgoingHttpHeaders } from 'node:http2';
import { KvError, type ErrorCode, type Outcome } from '../../core/errors.js';
import { DEFAULT_LIMITS } from '../../core/limits.js';
import { FrameSplitter, joinChunks } from '../messages/frame-splitter.js';
import { addGrpcPrefix } from '../messages/frame-writer.js';
import { beginCall } from '../connection/grpc-call.js';
import {
  ConnectionManager,
  type ConnectionManagerOptions,
  type ConnectionUser,
} from '../connection/connection-manager.js';
import { dialNode, type NodeConnection } from '../connection/node-connection.js';
import { v1 } from '../messages/messages.js';
import protobuf from '../messages/protobuf.js';
import {
  CLUSTER_SERVICE,
  type Decoded,
  type Fields,
  type HealthService,
  type Rpc,
} from '../messages/services.js';
import { toKvError } from '../messages/status.js';
import { maxMessageBytes } from '../connection/grpc-options.js';

type HealthStatus = 'SERVING' | 'NOT_SERVING' | 'UNKNOWN';

/** The header `grpc-timeout` has at most eight digits. */
const MAX_SENT_TIMEOUT_MS = 99_999_999;

/** The parts of a gRPC method definition that a client needs. */
export interface Method extends Pick<Rpc, 'path'> {
  readonly request: Pick<Rpc['request'], 'encode'>;
  readonly response: Pick<Rpc['response'], 'decode'>;
}

interface Request {
  readonly path: string;
  readonly bytes: Uint8Array;
  /**
   * The outcome to report for a failure if the node did not state one: `none` if the call cannot
   * have changed anything, otherwise `unknown`.
   */
  readonly outcome: Outcome;
  /** Whether the response is a stream of messages. The timeout then applies to each message. */
  readonly isStream: boolean;
  /** This field and the next override the timeout and trace context of the {@link UnaryCaller}. */
  readonly timeoutMs?: number;
  readonly traceparent?: string | undefined;
  readonly signal?: AbortSignal;
  /** If this throws, the call is cancelled and rejects with that error. */
  onMessage(bytes: Uint8Array): void;
}

/** A call that is waiting for a connection or for its response. */
interface RunningCall {
  readonly outcome: Outcome;
  /** Does nothing if the call has already been sent. */
  send(connection: NodeConnection): void;
  /** Fails the call, unless it is in flight on a connection that is still open. */
  onConnectionLost(reason: KvError): void;
}

/** Makes calls to one node. It connects on demand, and does not keep an idle process alive. */
export class UnaryCaller implements ConnectionUser<NodeConnection> {
  readonly #connections: ConnectionManager<NodeConnection>;
  readonly #calls = new Set<RunningCall>();
  #closedError: KvError | undefined;

  constructor(
    /** The node's address, and how to connect to it. */
    readonly target: Omit<ConnectionManagerOptions, 'redials'>,
    private readonly timeoutMs: number,
    private readonly traceparent?: string,
    /** If set, the node forwards every call to the member with this id. */
    private readonly forwardToId?: string,
  ) {
    this.#connections = new ConnectionManager(
      dialNode,
      { ...target, redials: 'on-demand', minStepTimeoutMs: timeoutMs },
      this,
    );
  }

  // `ConnectionManager`, which dials and replaces connections, calls the next four methods.
  hasCallsInFlight(): boolean {
    return this.#calls.size > 0;
  }

  /**
   * Whether a call in flight may have an effect. It is not safe to retry, so the manager should
   * keep its connection.
   */
  hasNonRetryableCall(): boolean {
    return [...this.#calls].some(({ outcome }) => outcome === 'unknown');
  }

  onConnected(connection: NodeConnection): void {
    // While calls are in flight, their timers keep the process alive.
    connection.session.unref();
    // There is no handshake to time, so the round trip is given as 0. `accept` makes the connection
    // the active one, and returns false if it is no longer wanted.
    if (this.#connections.accept(connection, 0))
      for (const pending of this.#calls) pending.send(connection);
  }

  onDown(reason: KvError): void {
    for (const pending of this.#calls) pending.onConnectionLost(reason);
  }

  close(): void {
    this.#closedError = new KvError(
      'CANCELLED',
      `the connection to ${this.target.endpoint} was closed`,
    );
    this.#connections.close(this.#closedError);
    this.onDown(this.#closedError);
  }

  /** Makes one call, and resolves when it has ended without an error. */
  run(request: Request): Promise<void> {
    const { endpoint: node, clock, timers } = this.target;
    const {
      outcome,
      isStream,
      timeoutMs = this.timeoutMs,
      traceparent = this.traceparent,
    } = request;
    const { path, bytes: body } = this.#route(request);
    const deadlineMs = clock.monotonicMs() + timeoutMs;
    return new Promise((resolve, reject) => {
      let stream: ClientHttp2Stream | undefined;
      let sentOn: NodeConnection | undefined;
      // Only the first call of `settle` has an effect, because it removes the call from the set.
      const settle = (failure: KvError | undefined): void => {
        if (!this.#calls.delete(running)) return;
        cancelTimer();
        if (failure === undefined) return resolve();
        stream?.close(constants.NGHTTP2_CANCEL);
        reject(failure);
      };
      const fail = (code: ErrorCode, message: string, socketError?: string): void =>
        settle(new KvError(code, message, { outcome, node, socketError }));
      const startTimer = () =>
        timers.after(timeoutMs, () =>
          fail('TIMED_OUT', this.#formatTimeoutMessage(stream !== undefined, timeoutMs)),
        );
      let cancelTimer = startTimer();
      const onFrame = (chunks: readonly Uint8Array[]): void => {
        if (!this.#calls.has(running)) return;
        if (isStream) {
          // Each message of a stream restarts the timeout.
          cancelTimer();
          cancelTimer = startTimer();
        }
        try {
          request.onMessage(joinChunks(chunks));
        } catch (error) {
          settle(toKvError(error));
        }
      };
      const running: RunningCall = {
        outcome,
        send: (connection) => {
          if (sentOn !== undefined) return;
          sentOn = connection;
          const headers = isStream
            ? {}
            : buildHeaders(deadlineMs - clock.monotonicMs(), traceparent);
          const sentBytes = () => body.length;
          stream = beginCall(connection, { path, headers, outcome, sentBytes, onEnd: settle });
          const frames = new FrameSplitter(maxMessageBytes(DEFAULT_LIMITS), {
            onFrame,
            onTooLarge: (problem) => fail('OVERLOADED', `${node} sent ${problem}`),
          });
          stream.on('data', (chunk: Buffer) => frames.push(chunk));
          stream.end(addGrpcPrefix(body));
          // Lets the manager detect a connection on which nothing arrives.
          this.#connections.expectResponse();
        },
        onConnectionLost: (reason) => {
          const isOnOpenConnection = sentOn !== undefined && sentOn.failure === undefined;
          if (isOnOpenConnection) return;
          // These codes mean that the node refused the connection, and so received no call. Report
          // the error unchanged, without this call's `outcome`.
          if (reason.code === 'UNAUTHENTICATED' || reason.code === 'OVERLOADED') settle(reason);
          else fail(reason.code, reason.message, reason.socketError);
        },
      };
      this.#calls.add(running);
      request.signal?.addEventListener('abort', () => fail('CANCELLED', 'the caller disconnected'));
      if (this.#closedError !== undefined) return running.onConnectionLost(this.#closedError);
      // If there is no connection yet, this starts dialing, and `onConnected` sends the call.
      const connection = this.#connections.connect();
      if (connection !== undefined) running.send(connection);
    });
  }

  /**
   * Wraps the request in `Cluster.Forward` if it is for another member. `Forward` responds with a
   * stream, but on the wire a stream of one message is the same as a unary response.
   */
  #route({ path, bytes }: Request): Pick<Request, 'path' | 'bytes'> {
    if (this.forwardToId === undefined) return { path, bytes };
    const forward = v1.ForwardRequest.encode({
      node: this.forwardToId,
      method: path,
      request: bytes,
    });
    return { path: CLUSTER_SERVICE.forward.path, bytes: forward.finish() };
  }

  #formatTimeoutMessage(wasSent: boolean, timeoutMs: number): string {
    // `step` is what the connection attempt is waiting for: the DNS `lookup`, the TCP `dial` or the
    // node's `greeting`. A timeout in the first two reads "no answer to the lookup" or "… to the
    // dial".
    const { step } = this.#connections;
    const stepSuffix = wasSent || step === 'greeting' ? '' : ` to the ${step}`;
    return `${this.target.endpoint}: no answer${stepSuffix} within ${Math.round(timeoutMs) / 1_000} s`;
  }
}

function buildHeaders(remainingMs: number, traceparent: string | undefined): OutgoingHttpHeaders {
  // The suffix `m` stands for milliseconds.
  const timeout = `${Math.min(Math.max(Math.ceil(remainingMs), 1), MAX_SENT_TIMEOUT_MS)}m`;
  return { 'grpc-timeout': timeout, ...(traceparent === undefined ? {} : { traceparent }) };
}

/** Makes a unary call. `outcome` is reported for a failure if the node did not state one. */
export async function call<M extends Method>(
  caller: UnaryCaller,
  method: M,
  fields: Fields<M['request']>,
  outcome: Outcome = 'none',
): Promise<Decoded<M['response']>> {
  let response: Uint8Array | undefined;
  const onMessage = (bytes: Uint8Array) => (response = bytes);
  const bytes = method.request.encode(fields).finish();
  await caller.run({ path: method.path, bytes, outcome, isStream: false, onMessage });
  return decodeResponse(caller, method, response, outcome) as Decoded<M['response']>;
}

/**
 * Makes a server-streaming call, and resolves when the stream has ended. If `onMessage` throws, the
 * stream is cancelled.
 */
export function callStreaming<M extends Method>(
  caller: UnaryCaller,
  method: M,
  fields: Fields<M['request']>,
  onMessage: (message: unknown) => void,
): Promise<void> {
  return caller.run({
    path: method.path,
    bytes: method.request.encode(fields).finish(),
    outcome: 'unknown',
    isStream: true,
    onMessage: (bytes) => onMessage(decodeResponse(caller, method, bytes, 'unknown')),
  });
}

function decodeResponse(
  caller: UnaryCaller,
  { response }: Method,
  bytes: Uint8Array | undefined,
  outcome: Outcome,
): unknown {
  const node = caller.target.endpoint;
  try {
    if (bytes === undefined) throw new Error('The call ended without a message.');
    return response.decode(bytes);
  } catch (cause) {
    const message = `${node} sent an answer that cannot be decoded`;
    throw new KvError('INCOMPATIBLE', message, { outcome, node, cause });
  }
}

/** Indexed by their number on the wire. */
const HEALTH_STATUSES: readonly HealthStatus[] = ['UNKNOWN', 'SERVING', 'NOT_SERVING'];
// The protobuf tags of the only field of the health request, and of its response.
const SERVICE_NAME_TAG = 10;
const STATUS_TAG = 8;

/**
 * The standard gRPC health check. Its two messages have one field each, so they are encoded by
 * hand.
 */
export const HEALTH_CHECK = {
  path: '/grpc.health.v1.Health/Check',
  request: {
    encode: (name: HealthService) => protobuf.Writer.create().uint32(SERVICE_NAME_TAG).string(name),
  },
  response: { decode: decodeHealth },
};

function decodeHealth(bytes: Uint8Array): HealthStatus {
  const reader = protobuf.Reader.create(bytes);
  let status = 0;
  while (reader.pos < reader.len) {
    const tag = reader.uint32();
    if (tag === STATUS_TAG) status = reader.int32();
    // Skip an unknown field. The low three bits of its tag are its wire type.
    else reader.skipType(tag & 7);
  }
  return HEALTH_STATUSES[status] ?? 'UNKNOWN';
}
