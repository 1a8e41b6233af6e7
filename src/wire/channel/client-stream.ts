import { messageOf } from '../../core/errors.js';
import type { Limits } from '../../core/limits.js';
import { maxMessageBytes } from '../connection/grpc-options.js';
import type { Transport, WriteFrame } from '../connection/transport.js';
import type { v1 } from '../messages/messages.js';
import { decodeAnswerFrame } from '../messages/frame-decoder.js';
import { FrameSplitter } from '../messages/frame-splitter.js';
import type { FrameWriter } from '../messages/frame-writer.js';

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
 * The gRPC stream under a `ChannelClient`. It writes frames, decodes response frames and signals
 * backpressure. Each stream has its own connection, and when either one ends, so does the other.
 */
export class ClientStream {
  readonly #writeFrame: WriteFrame;
  #unwrittenBytes = 0;
  /** Whether the write buffer is full, so that further frames would only wait in it. */
  isBackpressured = false;

  constructor(
    readonly connection: Transport,
    { path, limits }: { readonly path: string; readonly limits: Limits },
    private readonly listener: ClientStreamListener,
  ) {
    const frames = new FrameSplitter(maxMessageBytes(limits), {
      onFrame: (chunks) => this.#onFrame(chunks),
      onPartialFrame: () => listener.onPartialFrame(),
      onTooLarge: (problem) => connection.end(`sent ${problem}`),
    });
    this.#writeFrame = connection.openChannel(path, (chunk) => frames.push(chunk));
  }

  /** Writes a frame. Backpressure starts above `MAX_UNWRITTEN_BYTES`, and ends at half of it. */
  write(frame: FrameWriter): void {
    const { size } = frame;
    this.#unwrittenBytes += size;
    this.#writeFrame(frame, () => {
      this.#unwrittenBytes -= size;
      if (!this.isBackpressured || this.#unwrittenBytes > MAX_UNWRITTEN_BYTES / 2) return;
      this.isBackpressured = false;
      this.listener.onWritable();
    });
    this.isBackpressured = this.#unwrittenBytes > MAX_UNWRITTEN_BYTES;
  }

  #onFrame(chunks: readonly Uint8Array[]): void {
    if (this.connection.failure !== undefined) return;
    let frame: v1.AnswerFrame;
    try {
      frame = decodeAnswerFrame(chunks);
    } catch (cause) {
      return this.connection.end(`sent a malformed frame (${messageOf(cause)})`);
    }
    this.listener.onFrame(frame, this);
  }
}
