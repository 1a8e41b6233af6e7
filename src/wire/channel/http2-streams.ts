import type { Http2Session, Http2Stream } from 'node:http2';
import type { ServerDuplexStream, ServerUnaryCall } from '@grpc/grpc-js';

// grpc-js keeps the HTTP/2 stream of a call in private fields. Only this file knows them. If a
// release renames them, channels only get slower, and test/wire/frame-stream.test.ts fails.

type ServerCall = ServerDuplexStream<Buffer, Buffer>;

interface OfServer {
  readonly call?: { readonly stream?: Http2Stream; readonly incomingEncoding?: string };
}

/** Undefined if the client compresses its messages: those are left to grpc-js. */
export function http2OfServer(
  stream: ServerCall | ServerUnaryCall<Buffer, Buffer>,
): Http2Stream | undefined {
  const { call } = stream as unknown as OfServer;
  return call?.incomingEncoding === 'identity' ? call.stream : undefined;
}

export function sessionOfServer(stream: ServerCall): Http2Session | undefined {
  return (stream as unknown as OfServer).call?.stream?.session;
}
