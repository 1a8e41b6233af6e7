import { Metadata, status, type StatusObject } from '@grpc/grpc-js';
import { errorToStatus, toKvError } from '../messages/status.js';

/**
 * Converts any thrown value to the status that grpc-js sends for a failed call, with the error's
 * details in trailers. `node` is this node's id, for errors that name no node. `path` is the path
 * of the gRPC method.
 */
export function toGrpcStatus(thrown: unknown, node: string, path = ''): StatusObject {
  const error = toKvError(thrown);
  const { code, details, trailers } = errorToStatus(error, node);
  // In the Kv service, REFUSED means that the request lost to others, so its status is ABORTED. In
  // the operators' services, it means that the node does not allow the action.
  const isConflict = error.code === 'REFUSED' && path.startsWith('/quorate.v1.Kv/');
  const metadata = Metadata.fromHttp2Headers(trailers);
  return { code: isConflict ? status.ABORTED : code, details, metadata };
}
