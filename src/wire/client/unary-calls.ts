import {
  Metadata,
  status as grpcStatus,
  type Client,
  type ServiceError,
  type StatusObject,
} from '@grpc/grpc-js';
import { KvError, type Outcome } from '../../core/errors.js';
import protobuf from '../messages/protobuf.js';
import { asBuffer, asIs, type HealthService, type RawMethod } from '../messages/services.js';
import { toKvError } from '../messages/status.js';
import type { CuttableCredentials } from '../channel/cuttable-credentials.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

export type HealthAnswer = 'SERVING' | 'NOT_SERVING' | 'UNKNOWN';

export interface Caller extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly client: Client;
  readonly credentials: CuttableCredentials;
  readonly endpoint: string;
  readonly timeoutMs: number;
  readonly traceparent: string | undefined;
}

export interface Encoded {
  finish(): Uint8Array;
}

export interface Decoder<T> {
  decode(bytes: Uint8Array): T;
}

/** `outcome` is assumed for a failure if the node did not report one. */
export async function call<T>(
  caller: Caller,
  method: RawMethod,
  request: Encoded,
  response: Decoder<T>,
  outcome: Outcome = 'none',
): Promise<T> {
  const bytes = await unary(caller, method.path, asBuffer(request.finish()), outcome);
  return decodeAnswer(caller, response, bytes, outcome);
}

function decodeAnswer<T>(
  { endpoint }: Caller,
  response: Decoder<T>,
  bytes: Buffer,
  outcome: Outcome,
): T {
  try {
    return response.decode(bytes);
  } catch (cause) {
    throw new KvError('INCOMPATIBLE', `${endpoint} sent an answer that cannot be decoded`, {
      outcome,
      node: endpoint,
      cause,
    });
  }
}

/**
 * Resolves when the stream has ended without error. If `onMessage` throws, the stream is cancelled
 * and the error passed on.
 */
export function eachMessage<T>(
  caller: Caller,
  method: RawMethod,
  request: Encoded,
  response: Decoder<T>,
  onMessage: (message: T) => void,
): Promise<void> {
  const { client, endpoint, timeoutMs, timers } = caller;
  const bytes = asBuffer(request.finish());
  return new Promise((resolve, reject) => {
    const stream = client.makeServerStreamRequest<Buffer, Buffer>(method.path, asIs, asIs, bytes);
    const fail = (error: Error): void => {
      cancelTimer();
      reject(error);
      stream.cancel();
    };
    const waitAgain = (): (() => void) =>
      timers.after(timeoutMs, () => {
        const message = `${endpoint} sent nothing for ${timeoutMs} ms`;
        fail(new KvError('TIMED_OUT', message, { outcome: 'unknown', node: endpoint }));
      });
    let cancelTimer = waitAgain();
    stream.on('data', (part: Buffer) => {
      cancelTimer();
      cancelTimer = waitAgain();
      try {
        onMessage(decodeAnswer(caller, response, part, 'unknown'));
      } catch (error) {
        fail(toKvError(error));
      }
    });
    // Errors also arrive as a status.
    stream.on('error', () => {});
    stream.on('status', (status: StatusObject) => {
      cancelTimer();
      if (status.code === grpcStatus.OK) resolve();
      else void caller.credentials.explain(status, 'unknown').then(reject);
    });
  });
}

function unary(caller: Caller, path: string, bytes: Buffer, outcome: Outcome): Promise<Buffer> {
  const { client, credentials, clock, timeoutMs, traceparent } = caller;
  const metadata = new Metadata();
  if (traceparent !== undefined) metadata.set('traceparent', traceparent);
  // gRPC expects the deadline as a time of the wall clock.
  const deadline = clock.wallMs() + timeoutMs;
  return new Promise((resolve, reject) => {
    const fail = (status: StatusObject): void =>
      void credentials.explain(status, outcome).then(reject);
    const settle = (error: ServiceError | null, answer?: Buffer): void => {
      if (error !== null) fail(error);
      else resolve(answer ?? Buffer.alloc(0));
    };
    client.makeUnaryRequest(path, asIs, asIs, bytes, metadata, { deadline }, settle);
  });
}

const HEALTH_ANSWERS: readonly HealthAnswer[] = ['UNKNOWN', 'SERVING', 'NOT_SERVING'];

/**
 * `grpc.health.v1.Health/Check`. Its two messages have one field each, so they are encoded by hand.
 */
export async function health(caller: Caller, service: HealthService): Promise<HealthAnswer> {
  const request = protobuf.Writer.create().uint32(10).string(service).finish();
  const path = '/grpc.health.v1.Health/Check';
  const reader = protobuf.Reader.create(await unary(caller, path, asBuffer(request), 'none'));
  let status = 0;
  while (reader.pos < reader.len) {
    const tag = reader.uint32();
    if (tag === 8) status = reader.int32();
    else reader.skipType(tag & 7);
  }
  return HEALTH_ANSWERS[status] ?? 'UNKNOWN';
}
