import { Metadata, type StatusObject } from '@grpc/grpc-js';
import { statusOf, toKvError } from '../messages/status.js';

/** Anything thrown, in the form in which grpc-js sends it. `node` is this node. */
export function toGrpcStatus(thrown: unknown, node: string): StatusObject {
  const { code, details, trailers } = statusOf(toKvError(thrown), node);
  return { code, details, metadata: Metadata.fromHttp2Headers(trailers) };
}
