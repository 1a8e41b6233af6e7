import type { Http2Session, Http2Stream } from 'node:http2';
import type { ServerDuplexStream, ServerUnaryCall } from '@grpc/grpc-js';
import { FLOW_CONTROL_WINDOW_BYTES } from '../client/grpc-options.js';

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

const widened = new WeakSet<Http2Session>();

/**
 * Lets clients send 1 MiB before the server has to confirm that it has read some. grpc-js has this
 * option for clients only, and servers stay at 64 KiB. A frame is larger than that, so a sender
 * would have to wait in the middle of each one.
 */
export function widenReceiveWindow(stream: ServerCall): void {
  const session = (stream as unknown as OfServer).call?.stream?.session;
  // The client may have disconnected already.
  if (session === undefined || session.destroyed || session.closed) return;
  if (widened.has(session)) return;
  widened.add(session);
  // The window of each stream, including this one (RFC 9113, 6.9.2), and the window of the whole
  // connection.
  session.settings({ initialWindowSize: FLOW_CONTROL_WINDOW_BYTES });
  session.setLocalWindowSize(FLOW_CONTROL_WINDOW_BYTES);
}
