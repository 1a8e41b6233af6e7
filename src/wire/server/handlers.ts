import type {
  ServerWritableStream,
  ServiceDefinition,
  UntypedServiceImplementation,
  sendUnaryData,
  ServerUnaryCall,
} from '@grpc/grpc-js';
import type { ByteAccount } from '../../core/byte-budget.js';
import { bufferOf } from '../../core/bytes.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import { allowManyListeners } from '../../io/abort-listeners.js';
import { systemClock, type Clock } from '../../io/ports/clock.js';
import { decodeBody } from '../messages/range-codec.js';
import type { Decoded, Fields, Rpc } from '../messages/services.js';
import { toGrpcStatus } from './grpc-status.js';
import { parseTraceParent } from '../../core/traceparent.js';
import { accountOf } from './unary-accounts.js';

const MAX_HEAD_START_MS = 50;

/** What a unary request has besides its message. */
export interface UnaryContext {
  /** The caller's gRPC deadline or the default, on the node's monotonic clock. */
  readonly deadlineMs: number;
  /** Fires when the caller is gone. */
  readonly signal: AbortSignal;
  /** From the metadata of that name. Empty unless the caller's trace is sampled. */
  readonly traceparent: Uint8Array;
  /** The memory account of the caller's connection. */
  readonly account: ByteAccount;
}

/** What a request with a stream of answers has besides its message. */
interface StreamContext<Event> {
  /** Sends one message. Ignored if the caller is gone. */
  readonly send: (event: Event) => void;
  /** Fires when the caller is gone or its deadline has passed. */
  readonly signal: AbortSignal;
}

type UnaryAnswer<M extends Rpc> = (
  request: Decoded<M['request']>,
  context: UnaryContext,
) => Promise<Fields<M['response']>> | Fields<M['response']>;

/** The stream ends when this returns. A client that reads slowly does not slow it down. */
type StreamAnswer<M extends Rpc> = (
  request: Decoded<M['request']>,
  context: StreamContext<Fields<M['response']>>,
) => Promise<void>;

type Answer<M extends Rpc> = M['responseStream'] extends true ? StreamAnswer<M> : UnaryAnswer<M>;

/** Async functions that answer methods of a service. */
export type Answers<Service> = {
  readonly [Name in keyof Service]?: Service[Name] extends Rpc ? Answer<Service[Name]> : never;
};

interface HandlerPorts {
  /** This node's id, for errors that name no node. */
  readonly nodeId: string;
  readonly clock: Clock;
}

/**
 * Turns async functions into gRPC handlers. Errors become a status with our trailers. A malformed
 * request gets INVALID_ARGUMENT.
 */
export function handlersOf<Service extends ServiceDefinition>(
  ports: HandlerPorts,
  service: Service,
  answers: Answers<NoInfer<Service>>,
): UntypedServiceImplementation {
  const handlers: UntypedServiceImplementation = {};
  for (const [name, answer] of Object.entries(answers)) {
    const rpc = service[name] as Rpc;
    const handlerOf = rpc.responseStream ? streamHandler : unaryHandler;
    handlers[name] = handlerOf(ports, rpc, answer as never);
  }
  return handlers;
}

function unaryHandler(ports: HandlerPorts, { request, response }: Rpc, handle: UnaryAnswer<Rpc>) {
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
      const message = decodeBody(() => request.decode(call.request), request.name);
      const deadlineMs = ports.clock.monotonicMs() + remainingMs(call);
      const traceparent = parseTraceParent(String(call.metadata.get('traceparent')[0] ?? ''));
      const result = await handle(message, { deadlineMs, signal, traceparent, account });
      bytes = bufferOf(response.encode(result).finish());
    } catch (error) {
      return callback(toGrpcStatus(error, ports.nodeId));
    } finally {
      // grpc-js also emits `cancelled` after the answer.
      call.off('cancelled', onCancelled);
    }
    if (call.cancelled) return;
    account.buffer(bytes.length);
    call.once('cancelled', () => account.buffer(-bytes.length));
    callback(null, bytes);
  };
  return (...given: Parameters<typeof respond>) => void respond(...given);
}

/** Only for few and small messages, because nothing bounds those that wait to be read. */
function streamHandler(ports: HandlerPorts, { request, response }: Rpc, handle: StreamAnswer<Rpc>) {
  const respond = async (call: ServerWritableStream<Buffer, Buffer>): Promise<void> => {
    const abort = new AbortController();
    call.on('cancelled', () => abort.abort());
    call.on('error', () => abort.abort());
    const send = (event: never): void => {
      if (!abort.signal.aborted) call.write(bufferOf(response.encode(event).finish()));
    };
    try {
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
 * The caller's remaining time. grpc-js computes the deadline with the machine's wall clock, so this
 * must use the same clock, even if the node's clock is skewed. Keeps a little time back, so that
 * our own timeout error, which says more, arrives before gRPC's.
 */
function remainingMs(call: ServerUnaryCall<Buffer, Buffer>): number {
  const atMs = Number(call.getDeadline());
  if (!Number.isFinite(atMs)) return DEFAULT_TIMEOUT_MS;
  const leftMs = atMs - systemClock.wallMs();
  return Math.min(leftMs - Math.min(leftMs * 0.1, MAX_HEAD_START_MS), MAX_TIMEOUT_MS);
}
