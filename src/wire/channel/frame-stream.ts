import type { Http2Stream } from 'node:http2';
import { NO_BYTES } from '../../core/bytes.js';
import { readU32 } from '../../core/records/version.js';
import { MESSAGE_PREFIX_BYTES, type FrameWriter } from './frame-writer.js';

/** The methods that client and server duplex streams have in common. */
interface GrpcCall {
  pause(): unknown;
  resume(): unknown;
  on(event: 'data', listener: (bytes: Buffer) => void): unknown;
  write(bytes: Buffer, onWritten: () => void): unknown;
}

export interface FrameListener {
  onFrame(bytes: Uint8Array): void;
  /** Called when `bytes` of a frame have arrived and the rest is still missing. */
  onPartialFrame?(bytes: number): void;
  /** Called when a frame exceeds the size limit. No further frames are delivered. */
  onTooLarge(problem: string): void;
}

/**
 * Reads and writes the frames (gRPC messages) of one call, on either the client or the server.
 *
 * grpc-js copies every message in both directions, and passes it through several promises and a
 * second stream. So after {@link bypass} is called, frames are read from and written to the
 * underlying HTTP/2 stream directly. On a server, grpc-js still handles the connection, its
 * keepalive, the headers and the status.
 */
export class FrameStream {
  /** The underlying HTTP/2 stream, once `bypass` has switched to it. */
  #http2: Http2Stream | undefined;
  /** The chunks received so far of an incomplete message. */
  #chunks: Uint8Array[] = [];
  #bufferedBytes = 0;
  /**
   * How many bytes of the current message must have arrived before parsing can continue: first the
   * 5-byte gRPC prefix, and once that is read, the prefix plus the length that it states.
   */
  #neededBytes = MESSAGE_PREFIX_BYTES;

  constructor(
    private readonly call: GrpcCall,
    private readonly maxBytes: number,
    private readonly listener: FrameListener,
  ) {
    call.on('data', (bytes: Buffer) => listener.onFrame(bytes));
  }

  /**
   * Switches to the HTTP/2 stream. Does nothing if there is none, or if grpc-js has already read
   * from it.
   */
  bypass(http2: Http2Stream | undefined): void {
    if (http2 === undefined || http2.readableDidRead) return;
    this.#http2 = http2;
    http2.removeAllListeners('data').on('data', this.#onChunk);
  }

  /**
   * Unless the call has ended, `onWritten` is called when the frame has left this process. It must
   * not use the stream synchronously, or Node.js may crash (nodejs/node issue 49147).
   */
  write(frame: FrameWriter, onWritten: () => void): void {
    const http2 = this.#http2;
    // Write through grpc-js if it is not bypassed, or if the headers are still unsent, because
    // grpc-js sends them with the first message.
    if (http2?.sentHeaders === undefined) {
      this.call.write(frame.finish(), onWritten);
    } else if (http2.writable) {
      const pieces = frame.toGrpcChunks();
      const last = pieces.pop();
      if (pieces.length > 0) http2.cork();
      for (const piece of pieces) http2.write(piece);
      http2.write(last, onWritten);
      if (pieces.length > 0) http2.uncork();
    }
  }

  /** Stops reading. The frames in the current chunk, of at most 16 KiB, are still delivered. */
  pause(): void {
    (this.#http2 ?? this.call).pause();
  }

  resume(): void {
    (this.#http2 ?? this.call).resume();
  }

  /** Splits the HTTP/2 data into messages. A chunk may hold several messages, or part of one. */
  readonly #onChunk = (chunk: Uint8Array): void => {
    let rest = chunk;
    while (this.#bufferedBytes + rest.length >= this.#neededBytes) {
      const missingBytes = this.#neededBytes - this.#bufferedBytes;
      if (this.#neededBytes === MESSAGE_PREFIX_BYTES) {
        // The prefix is a compression flag byte followed by the message's length.
        const length = readU32(this.#joinChunks(rest, missingBytes), 1);
        if (length > this.maxBytes) return this.#rejectOversizedFrame(length);
        this.#neededBytes += length;
        // Check again whether the whole message has arrived. An empty message is already complete.
        if (length > 0) continue;
      }
      const message = this.#joinChunks(rest, missingBytes);
      rest = missingBytes === rest.length ? NO_BYTES : rest.subarray(missingBytes);
      if (this.#bufferedBytes > 0) {
        this.#chunks = [];
        this.#bufferedBytes = 0;
      }
      this.#neededBytes = MESSAGE_PREFIX_BYTES;
      this.listener.onFrame(message.subarray(MESSAGE_PREFIX_BYTES));
    }
    if (rest.length === 0) return;
    this.#chunks.push(rest);
    this.#bufferedBytes += rest.length;
    this.listener.onPartialFrame?.(this.#bufferedBytes);
  };

  /**
   * Returns the buffered chunks followed by the first `bytes` of `rest`. Copies only if chunks are
   * buffered.
   */
  #joinChunks(rest: Uint8Array, bytes: number): Uint8Array {
    const last = bytes === rest.length ? rest : rest.subarray(0, bytes);
    return this.#bufferedBytes === 0 ? last : Buffer.concat([...this.#chunks, last]);
  }

  #rejectOversizedFrame(length: number): void {
    // Keep reading and discard the data, because unread data would block the connection.
    this.#http2?.off('data', this.#onChunk).on('data', () => {});
    this.listener.onTooLarge(`a frame of ${length} bytes, the limit is ${this.maxBytes}`);
  }
}
