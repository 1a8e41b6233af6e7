import type { Http2Stream } from 'node:http2';
import type { ServerDuplexStream } from '@grpc/grpc-js';
import type { KvError } from '../../core/errors.js';
import type { ServerStream, ServerStreamListener } from '../channel/server-stream.js';
import { writeFrame } from '../connection/grpc-call.js';
import { addGrpcPrefix, type FrameWriter } from '../messages/frame-writer.js';
import { toGrpcStatus } from './grpc-status.js';
import { findUncompressedStream, streamOf } from './http2-streams.js';

/**
 * A channel's stream on a grpc-js server.
 *
 * grpc-js copies every message in both directions, and passes it through several promises and a
 * second stream. So frames are read from and written to the underlying HTTP/2 stream directly.
 * grpc-js still handles the connection, its keepalive, the headers and the status.
 */
export class GrpcStream implements ServerStream {
  /** Undefined if grpc-js must decompress the messages, or has already read from the stream. */
  readonly #http2: Http2Stream | undefined;

  constructor(
    private readonly call: ServerDuplexStream<Buffer, Buffer>,
    private readonly nodeId: string,
  ) {
    const http2 = findUncompressedStream(call);
    this.#http2 = http2?.readableDidRead === false ? http2 : undefined;
  }

  get remoteAddress(): string {
    return this.call.getPeer();
  }

  listen(listener: ServerStreamListener): void {
    // grpc-js delivers messages only if `#http2` is undefined. It strips their gRPC prefix, which
    // the listener expects, so the prefix is added again.
    this.call
      .on('data', (message: Buffer) => listener.onData(addGrpcPrefix(message)))
      .on('end', () => listener.onHalfClose())
      .on('cancelled', () => listener.onClose())
      .on('error', () => listener.onClose());
    // Take over the raw bytes from grpc-js.
    this.#http2?.removeAllListeners('data').on('data', (chunk: Buffer) => listener.onData(chunk));
  }

  write(frame: FrameWriter, onWritten: () => void): void {
    // grpc-js sends the headers with the first message, so that one must pass through it.
    if (this.#http2?.sentHeaders === undefined) this.call.write(frame.finish(), onWritten);
    else writeFrame(this.#http2, frame, onWritten);
  }

  pause(): void {
    (this.#http2 ?? this.call).pause();
  }

  resume(): void {
    (this.#http2 ?? this.call).resume();
  }

  end(error?: KvError): void {
    if (error === undefined) this.call.end();
    else this.call.emit('error', toGrpcStatus(error, this.nodeId));
  }

  destroy(): void {
    streamOf(this.call).session?.destroy();
  }
}
