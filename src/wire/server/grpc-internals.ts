import type { ServerHttp2Stream } from 'node:http2';
import { PassThrough } from 'node:stream';
import { Metadata, Server, ServerCredentials, ServerInterceptingCall } from '@grpc/grpc-js';
import { findUncompressedStream, onHttp2Server } from './http2-streams.js';

/**
 * A startup check that throws if grpc-js no longer has the private fields through which the server
 * reaches a call's HTTP/2 stream. It wraps a dummy stream in call objects, as a grpc-js server
 * would, and verifies that `findUncompressedStream`, which reads those fields, finds it again.
 *
 * It also verifies that the hook `onHttp2Server` is called when grpc-js creates an HTTP/2 server.
 * grpc-js creates one for each *injector*, through which it accepts existing connections.
 */
export async function checkGrpcInternals(): Promise<void> {
  // Import dynamically, so that a module that has moved fails this check rather than the whole
  // program.
  const calls = await import('@grpc/grpc-js/build/src/server-call.js');
  const interceptors = await import('@grpc/grpc-js/build/src/server-interceptors.js');
  const stream = new PassThrough() as unknown as ServerHttp2Stream;
  const handler = { path: '/check', type: 'bidi' } as never;
  // The arguments are: no interceptors, the stream, no headers, no event tracker, the handler and
  // no options.
  const call = new ServerInterceptingCall(
    interceptors.getServerInterceptingCall([], stream, {}, null, handler, {}),
  );
  const handlerCalls = [
    new calls.ServerUnaryCallImpl('/check', call, new Metadata(), {}),
    new calls.ServerDuplexStreamImpl('/check', call, new Metadata()),
  ];
  if (handlerCalls.some((handlerCall) => findUncompressedStream(handlerCall) !== stream))
    throw new Error('a call keeps its HTTP/2 stream or its encoding in other fields');
  const server = new Server();
  let http2Servers = 0;
  onHttp2Server(server, () => http2Servers++);
  server.createConnectionInjector(ServerCredentials.createInsecure());
  server.forceShutdown();
  if (http2Servers !== 1) throw new Error('a server creates its HTTP/2 servers in another method');
}
