import { Metadata, type StatusObject } from '@grpc/grpc-js';
import { errorToStatus, toKvError } from '../messages/status.js';

/**
 * Converts any thrown value to the status that grpc-js sends for a failed call, with the error's
 * details in trailers. `node` is this node's id, for errors that name no node.
 */
export function toGrpcStatus(thrown: unknown, node: string): StatusObject {
  const { code, details, trailers } = errorToStatus(toKvError(thrown), node);
  return { code, details, metadata: Metadata.fromHttp2Headers(trailers) };
}
