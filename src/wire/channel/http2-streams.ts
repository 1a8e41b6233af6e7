import type { Http2Session, Http2Stream } from 'node:http2';
import { MAX_WINDOW_BYTES, SERVER_WINDOW_BYTES } from '../client/grpc-options.js';

// grpc-js keeps the HTTP/2 stream of a call in private fields. Only this file knows them. If a
// release renames them, a node refuses to start (grpc-internals.ts).

/** What grpc-js gives to a handler. */
export type ServerCall = object;

interface Intercepted {
  readonly call: {
    readonly nextCall: { readonly stream: Http2Stream; readonly incomingEncoding: string };
  };
}

export function streamOf(call: ServerCall): Http2Stream {
  return (call as Intercepted).call.nextCall.stream;
}

/** Undefined if the client compresses its messages: those are left to grpc-js. */
export function http2OfServer(call: ServerCall): Http2Stream | undefined {
  const below = (call as Partial<Intercepted>).call?.nextCall;
  return below?.incomingEncoding === 'identity' ? below.stream : undefined;
}

const widened = new WeakSet<Http2Session>();

/** HTTP/2 begins with 64 KiB, so a sender would have to wait in the middle of each large frame. */
export function widenReceiveWindow(call: ServerCall): void {
  // In Bun, which runs test stores, a server stalls at 64 KiB once its window was widened.
  if ('bun' in process.versions) return;
  const { session } = streamOf(call);
  // The client may have disconnected already.
  if (session === undefined || session.destroyed || widened.has(session)) return;
  widened.add(session);
  session.setLocalWindowSize(MAX_WINDOW_BYTES);
  // A new setting also changes the windows of open streams (RFC 9113, 6.9.2).
  session.settings({ initialWindowSize: SERVER_WINDOW_BYTES });
}
