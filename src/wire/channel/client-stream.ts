import { messageOf } from '../../core/errors.js';
import type { Limits } from '../../core/limits.js';
import { maxMessageBytes } from '../client/grpc-options.js';
import { beginCall } from '../connection/grpc-call.js';
import type { NodeConnection } from '../connection/node-connection.js';
import { v1 } from '../messages/messages.js';
import { FrameReader } from './frame-reader.js';
import { FrameStream } from './frame-stream.js';
import type { FrameWriter } from './frame-writer.js';

/**
 * HTTP/2 buffers whatever it cannot write yet. Above this size, the channel queues calls itself
 * instead, because it can then still report them as not sent.
 */
const MAX_UNWRITTEN_BYTES = 1024 * 1024;

export interface ClientStreamListener {
  onFrame(frame: v1.AnswerFrame, from: ClientStream): void;
  /** Called when part of a frame has arrived and the rest is still missing. */
  onPartialFrame(): void;
  /** Called when the stream accepts frames again after applying backpressure. */
  onWritable(): void;
}

/**
 * The gRPC stream under a `ChannelClient`, which multiplexes many calls over it. It writes frames
 * (batches of calls), decodes response frames and signals backpressure. Each stream has its own
 * connection, and when either one ends, so does the other.
 */
export class ClientStream {
  readonly #frames: FrameStream;
  #sentBytes = 0;
  #unwrittenBytes = 0;
  /** Whether the write buffer is full, so that further frames would only wait in it. */
  isBackpressured = false;

  constructor(
    readonly connection: NodeConnection,
    { path, limits }: { readonly path: string; readonly limits: Limits },
    private readonly listener: ClientStreamListener,
  ) {
    const http2 = beginCall(connection, {
      path,
      // If the stream fails, the calls that were written to it may or may not have taken effect.
      outcome: 'unknown',
      sentBytes: () => this.#sentBytes,
      onEnd: (failure) => connection.end(failure ?? 'ended the channel'),
    });
    this.#frames = new FrameStream(http2, maxMessageBytes(limits), {
      onFrame: (bytes) => this.#onData(bytes),
      onPartialFrame: () => listener.onPartialFrame(),
      onTooLarge: (problem) => connection.end(`sent ${problem}`),
    });
    // Make `FrameStream` split the raw HTTP/2 data into messages itself.
    this.#frames.bypass(http2);
  }

  /** Writes a frame. Backpressure starts above `MAX_UNWRITTEN_BYTES`, and ends at half of it. */
  write(frame: FrameWriter): void {
    const { size } = frame;
    this.#sentBytes += size;
    this.#unwrittenBytes += size;
    this.#frames.write(frame, () => {
      this.#unwrittenBytes -= size;
      if (!this.isBackpressured || this.#unwrittenBytes > MAX_UNWRITTEN_BYTES / 2) return;
      this.isBackpressured = false;
      this.listener.onWritable();
    });
    this.isBackpressured = this.#unwrittenBytes > MAX_UNWRITTEN_BYTES;
  }

  #onData(bytes: Uint8Array): void {
    if (this.connection.failure !== undefined) return;
    let frame: v1.AnswerFrame;
    try {
      frame = v1.AnswerFrame.decode(new FrameReader(bytes));
    } catch (cause) {
      return this.connection.end(`sent a malformed frame (${messageOf(cause)})`);
    }
    this.listener.onFrame(frame, this);
  }
}
