import { connect, type ClientHttp2Stream, type OutgoingHttpHeaders } from 'node:http2';
import { FrameWriter } from '../../src/wire/messages/frame-writer.js';
import { buildClientHello } from '../../src/wire/messages/handshake.js';
import { type v1 } from '../../src/wire/messages/messages.js';
import { KV_SERVICE } from '../../src/wire/messages/services.js';

/** A connection whose calls send only what a test writes, and read only if the test does. */
export class RawConnection implements Disposable {
  readonly session;

  constructor(endpoint: string) {
    this.session = connect(`http://${endpoint}`, { maxSessionMemory: 1_000 }).on('error', () => {});
  }

  call(path: string, headers: OutgoingHttpHeaders = {}): ClientHttp2Stream {
    const grpc = { ':method': 'POST', 'content-type': 'application/grpc', te: 'trailers' };
    return this.session.request({ ...grpc, ':path': path, ...headers }).on('error', () => {});
  }

  /** Opens a channel, and sends a `Hello` and then these bytes. */
  channel(bytes: Uint8Array): ClientHttp2Stream {
    const stream = this.call(KV_SERVICE.channel.path);
    const hello = new FrameWriter().hello(buildClientHello());
    stream.write(Buffer.concat([...hello.toGrpcChunks(), bytes]));
    return stream;
  }

  [Symbol.dispose](): void {
    this.session.destroy();
  }
}

/** One frame of a channel, as a gRPC message. */
export function frameOf(...calls: v1.Call.$Properties[]): Buffer {
  const frame = new FrameWriter();
  for (const call of calls) frame.addCall(call);
  return Buffer.concat(frame.toGrpcChunks());
}

/** Adds gRPC's length prefix. */
export function asMessage(bytes: Uint8Array): Buffer {
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(bytes.length, 1);
  return Buffer.concat([prefix, bytes]);
}

/** Reads the call to its end, and returns its gRPC status; undefined if it was cut. */
export function statusOf(stream: ClientHttp2Stream): Promise<number | undefined> {
  return new Promise((resolve) => {
    const onHeaders = ({ 'grpc-status': status }: Record<string, unknown>): void => {
      if (status !== undefined) resolve(Number(status));
    };
    stream.on('response', onHeaders).on('trailers', onHeaders);
    stream.on('close', () => resolve(undefined)).resume();
  });
}
