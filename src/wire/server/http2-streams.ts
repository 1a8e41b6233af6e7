import type { Http2Server, Http2Session, Http2Stream } from 'node:http2';
import type { Server } from '@grpc/grpc-js';
import { MAX_WINDOW_BYTES, SERVER_WINDOW_BYTES } from '../connection/grpc-options.js';

// Gives the server access to the HTTP/2 stream under a gRPC call, so that it can bypass grpc-js for
// speed and adjust flow control. grpc-js keeps that stream in private fields, which only this file
// uses. If a release renames them, a node refuses to start (grpc-internals.ts).

/** The call object that grpc-js passes to a handler. */
export type ServerCall = object;

interface GrpcCallInternals {
  readonly call: {
    readonly nextCall: { readonly stream: Http2Stream; readonly incomingEncoding: string };
  };
}

export function streamOf(call: ServerCall): Http2Stream {
  return (call as GrpcCallInternals).call.nextCall.stream;
}

/**
 * Returns the call's HTTP/2 stream for direct use, or undefined if the client compresses its
 * messages, which grpc-js must then decode.
 */
export function findUncompressedStream(call: ServerCall): Http2Stream | undefined {
  const innerCall = (call as Partial<GrpcCallInternals>).call?.nextCall;
  // `identity` is gRPC's name for "no compression".
  return innerCall?.incomingEncoding === 'identity' ? innerCall.stream : undefined;
}

interface GrpcServerInternals {
  createHttp2Server: (credentials: unknown) => Http2Server;
}

/**
 * Calls `listener` with each HTTP/2 server that grpc-js creates. It creates one for each injector,
 * the object through which it accepts existing connections.
 */
export function onHttp2Server(server: Server, listener: (created: Http2Server) => void): void {
  const internals = server as unknown as GrpcServerInternals;
  const create = internals.createHttp2Server.bind(server);
  internals.createHttp2Server = (credentials) => {
    const created = create(credentials);
    listener(created);
    return created;
  };
}

const widenedSessions = new WeakSet<Http2Session>();

/**
 * Enlarges the flow-control windows of the call's connection, once. With HTTP/2's default of 64
 * KiB, a sender would stall in the middle of each large message.
 */
export function widenReceiveWindow(call: ServerCall): void {
  // In-memory test clusters can run in Bun, where a server stalls at 64 KiB once its window has
  // been enlarged.
  if ('bun' in process.versions) return;
  const { session } = streamOf(call);
  // The client may have disconnected already.
  if (session === undefined || session.destroyed || widenedSessions.has(session)) return;
  widenedSessions.add(session);
  // This window is shared by all streams of the connection. The setting below applies to each
  // stream.
  session.setLocalWindowSize(MAX_WINDOW_BYTES);
  // A new setting also changes the windows of open streams (RFC 9113, 6.9.2).
  session.settings({ initialWindowSize: SERVER_WINDOW_BYTES });
}
