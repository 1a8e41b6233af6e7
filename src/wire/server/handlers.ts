// Adapts async functions to grpc-js handlers for unary and server-streaming methods. The adapter
// decodes requests, encodes responses, tracks deadlines and cancellation, and converts errors to
// gRPC statuses.

import type {
  ServerWritableStream,
  ServiceDefinition,
  UntypedServiceImplementation,
  sendUnaryData,
  ServerUnaryCall,
} from '@grpc/grpc-js';
import type { ByteAccount } from '../../core/byte-budget.js';
import { asBuffer } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import { allowManyListeners } from '../../io/abort-listeners.js';
import { systemClock, type Clock } from '../../io/ports/clock.js';
import { checkLists } from '../messages/list-limits.js';
import { decodeBody } from '../messages/range-codec.js';
import type { Decoded, Fields, Rpc } from '../messages/services.js';
import { toGrpcStatus } from './grpc-status.js';
import { parseTraceParent } from '../../core/traceparent.js';
import { accountOf, listAccountOf } from './unary-accounts.js';

/** A handler's deadline is earlier than the caller's by up to this much. */
const MAX_TIMEOUT_MARGIN_MS = 50;
/** About the heap that one decoded element of a request's list takes, together with its result. */
const ELEMENT_BYTES = 256;

/** The context of a unary request. */
export interface UnaryContext {
  /** The caller's gRPC deadline or the default, on the node's monotonic clock. */
  readonly deadlineMs: number;
  /** Fires when the caller cancels or disconnects. */
  readonly signal: AbortSignal;
  /**
   * The trace context from the `traceparent` metadata. Empty unless the caller's trace is sampled.
   */
  readonly traceparent: Uint8Array;
  /** The memory account of the caller's connection. */
  readonly account: ByteAccount;
}

/** The context of a server-streaming request. */
interface StreamContext<Event> {
  /** Sends one message. Does nothing if the call has ended. */
  readonly send: (event: Event) => void;
  /** Fires when the caller cancels or disconnects, or its deadline passes. */
  readonly signal: AbortSignal;
}

type UnaryMethodHandler<M extends Rpc> = (
  request: Decoded<M['request']>,
  context: UnaryContext,
) => Promise<Fields<M['response']>> | Fields<M['response']>;

/** The stream ends when this function resolves. A slow client does not apply backpressure to it. */
type StreamMethodHandler<M extends Rpc> = (
  request: Decoded<M['request']>,
  context: StreamContext<Fields<M['response']>>,
) => Promise<void>;

type MethodHandler<M extends Rpc> = M['responseStream'] extends true
  ? StreamMethodHandler<M>
  : UnaryMethodHandler<M>;

/** The functions that implement a service's methods, by method name. */
export type MethodHandlers<Service> = {
  readonly [Name in keyof Service]?: Service[Name] extends Rpc
    ? MethodHandler<Service[Name]>
    : never;
};

interface HandlerPorts {
  /** This node's id, for errors that name no node. */
  readonly nodeId: string;
  readonly clock: Clock;
}

/**
 * Wraps the functions as grpc-js handlers. A thrown error becomes a status with Quorate's trailers.
 * A malformed request fails with INVALID_ARGUMENT.
 */
export function toGrpcHandlers<Service extends ServiceDefinition>(
  ports: HandlerPorts,
  service: Service,
  methods: MethodHandlers<NoInfer<Service>>,
): UntypedServiceImplementation {
  const handlers: UntypedServiceImplementation = {};
  for (const [name, implementation] of Object.entries(methods)) {
    const rpc = service[name] as Rpc;
    const wrap = rpc.responseStream ? wrapStream : wrapUnary;
    handlers[name] = wrap(ports, rpc, implementation as never);
  }
  return handlers;
}

function wrapUnary(
  ports: HandlerPorts,
  { path, request, response }: Rpc,
  handle: UnaryMethodHandler<Rpc>,
) {
  const respond = async (
    call: ServerUnaryCall<Buffer, Buffer>,
    callback: sendUnaryData<Buffer>,
  ) => {
    const abort = new AbortController();
    const { signal } = abort;
    // A batch adds a listener for each item in flight.
    allowManyListeners(signal);
    const onCancelled = (): void => abort.abort();
    call.on('cancelled', onCancelled);
    const account = accountOf(call);
    let bytes: Buffer;
    try {
      const elements = decodeBody(() => checkLists(request, call.request), request.name);
      const deadlineMs = ports.clock.monotonicMs() + remainingMs(call);
      const traceparent = parseTraceParent(String(call.metadata.get('traceparent')[0] ?? ''));
      const decodeAndHandle = async () => {
        const message = decodeBody(() => request.decode(call.request), request.name);
        return handle(message, { deadlineMs, signal, traceparent, account });
      };
      const result = await (elements === 0
        ? decodeAndHandle()
        : listAccountOf(call).runWithBytes(elements * ELEMENT_BYTES, signal, async () => {
            if (signal.aborted) throw new KvError('CANCELLED', 'the caller disconnected');
            return decodeAndHandle();
          }));
      bytes = asBuffer(response.encode(result).finish());
    } catch (error) {
      return callback(toGrpcStatus(error, ports.nodeId, path));
    } finally {
      // grpc-js also emits `cancelled` after a normal response.
      call.off('cancelled', onCancelled);
    }
    if (call.cancelled) return;
    // Charge the response to the connection until the call ends, which `cancelled` signals.
    // A negative charge releases the bytes again.
    account.chargeBuffer(bytes.length);
    call.once('cancelled', () => account.chargeBuffer(-bytes.length));
    callback(null, bytes);
  };
  return (...args: Parameters<typeof respond>) => void respond(...args);
}

/** Suitable only for a few small messages, because nothing limits how many wait to be read. */
function wrapStream(
  ports: HandlerPorts,
  { request, response }: Rpc,
  handle: StreamMethodHandler<Rpc>,
) {
  const respond = async (call: ServerWritableStream<Buffer, Buffer>): Promise<void> => {
    const abort = new AbortController();
    call.on('cancelled', () => abort.abort());
    call.on('error', () => abort.abort());
    const send = (event: never): void => {
      if (!abort.signal.aborted) call.write(asBuffer(response.encode(event).finish()));
    };
    try {
      decodeBody(() => checkLists(request, call.request), request.name);
      const message = decodeBody(() => request.decode(call.request), request.name);
      await handle(message, { signal: abort.signal, send });
      call.end();
    } catch (error) {
      call.emit('error', toGrpcStatus(error, ports.nodeId));
    }
  };
  return (call: ServerWritableStream<Buffer, Buffer>) => void respond(call);
}

/**
 * Returns the caller's remaining time, less a small margin, so that this node's more informative
 * timeout error arrives before gRPC's. grpc-js computes the deadline with the machine's wall clock,
 * so this must use that clock too, even if the node's clock is skewed.
 */
function remainingMs(call: ServerUnaryCall<Buffer, Buffer>): number {
  const deadlineWallMs = Number(call.getDeadline());
  if (!Number.isFinite(deadlineWallMs)) return DEFAULT_TIMEOUT_MS;
  const leftMs = deadlineWallMs - systemClock.wallMs();
  return Math.min(leftMs - Math.min(leftMs * 0.1, MAX_TIMEOUT_MARGIN_MS), MAX_TIMEOUT_MS);
}
