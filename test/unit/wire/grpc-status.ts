import type { StatusObject } from '@grpc/grpc-js';
import type { KvError, Outcome } from '../../../src/core/errors.js';
import { errorFromStatus } from '../../../src/wire/messages/status.js';

/** The error that the SDK makes of a status which a client of grpc-js has received. */
export function fromGrpcStatus(status: StatusObject, endpoint: string, outcome: Outcome): KvError {
  const headers = Object.entries(status.metadata.toHttp2Headers());
  const trailers = Object.fromEntries(headers.map(([name, values]) => [name, String(values)]));
  return errorFromStatus({ ...status, trailers }, endpoint, outcome);
}
