import { setMaxListeners } from 'node:events';
import type { handleUnaryCall, sendUnaryData, ServerUnaryCall } from '@grpc/grpc-js';
import { ByteAccount, SMALL_BYTES, type ByteBudget } from '../../core/byte-budget.js';
import { http2OfServer } from '../channel/http2-streams.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import { systemClock, type Clock } from '../../io/ports/clock.js';
import { decodeBody } from '../messages/range-codec.js';
import { asBuffer } from '../messages/services.js';
import { toGrpcStatus, toKvError } from '../messages/status.js';
import { parseTraceParent } from '../../core/traceparent.js';

const MAX_HEAD_START_MS = 50;

/** What a unary request has besides its message. */
export interface UnaryContext {
  /** The caller's gRPC deadline or the default, on the node's monotonic clock. */
  readonly deadlineMs: number;
  /** Fires when the caller is gone. */
  readonly signal: AbortSignal;
  /** From the metadata of that name. Empty unless the caller's trace is sampled. */
  readonly traceparent: Uint8Array;
}

export interface GeneratedRequest<T> {
  readonly name: string;
  decode(bytes: Uint8Array): T;
}

export interface GeneratedResponse<T> {
  encode(message: T): { finish(): Uint8Array };
}

export interface UnaryPorts {
  /** This node's id, for errors that name no node. */
  readonly nodeId: string;
  readonly clock: Clock;
  /** Counts large answers until they have left. */
  readonly answers?: ByteBudget;
}

/**
 * Turns an async function into a gRPC handler. Errors become a status with our trailers. A
 * malformed request gets INVALID_ARGUMENT.
 */
export function unaryHandler<Request, Response>(
  ports: UnaryPorts,
  request: GeneratedRequest<Request>,
  response: GeneratedResponse<Response>,
  handle: (message: Request, context: UnaryContext) => Promise<Response> | Response,
): handleUnaryCall<Buffer, Buffer> {
  const answer = async (call: ServerUnaryCall<Buffer, Buffer>): Promise<Buffer> => {
    const message = decodeBody(() => request.decode(call.request), request.name);
    const abort = new AbortController();
    // A batch adds a listener for each item in flight, and Node.js would warn of a leak.
    setMaxListeners(0, abort.signal);
    // grpc-js also emits `cancelled` after the answer.
    let answered = false;
    call.on('cancelled', () => {
      if (!answered) abort.abort();
    });
    const deadlineMs = ports.clock.monotonicMs() + remainingMs(call);
    const traceparent = parseTraceParent(String(call.metadata.get('traceparent')[0] ?? ''));
    let result: Response;
    try {
      result = await handle(message, { deadlineMs, signal: abort.signal, traceparent });
    } finally {
      answered = true;
    }
    return asBuffer(response.encode(result).finish());
  };
  const respond = async (
    call: ServerUnaryCall<Buffer, Buffer>,
    callback: sendUnaryData<Buffer>,
  ): Promise<void> => {
    let bytes: Buffer;
    try {
      bytes = await answer(call);
    } catch (error) {
      callback(toGrpcStatus(toKvError(error), ports.nodeId));
      return;
    }
    if (ports.answers !== undefined && bytes.length > SMALL_BYTES && !call.cancelled) {
      const account = new ByteAccount(ports.answers, () => http2OfServer(call)?.destroy());
      account.take(bytes.length);
      call.on('cancelled', () => account.close());
    }
    callback(null, bytes);
  };
  return (call, callback) => void respond(call, callback);
}

/**
 * The caller's remaining time. grpc-js computes the deadline with the machine's wall clock, so this
 * must use the same clock, even if the node's clock is skewed. Keeps a little time back, so that
 * our own timeout error, which says more, arrives before gRPC's.
 */
function remainingMs(call: ServerUnaryCall<Buffer, Buffer>): number {
  const deadline = call.getDeadline();
  const atMs = deadline instanceof Date ? deadline.getTime() : deadline;
  if (!Number.isFinite(atMs)) return DEFAULT_TIMEOUT_MS;
  const leftMs = atMs - systemClock.wallMs();
  return Math.min(leftMs - Math.min(leftMs * 0.1, MAX_HEAD_START_MS), MAX_TIMEOUT_MS);
}
