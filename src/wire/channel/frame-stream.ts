import type { Http2Stream } from 'node:http2';
import { NO_BYTES } from '../../core/bytes.js';
import { readU32 } from '../../core/records/version.js';
import { MESSAGE_PREFIX_BYTES, type FrameWriter } from './frame-writer.js';

/** What the duplex calls of clients and servers share. */
interface GrpcCall {
  pause(): unknown;
  resume(): unknown;
  on(event: 'data', listener: (bytes: Buffer) => void): unknown;
  write(bytes: Buffer, onWritten: () => void): unknown;
}

export interface FrameListener {
  onFrame(bytes: Uint8Array): void;
  /** This many bytes of a frame have come, and the rest has not. */
  onPart?(bytes: number): void;
  /** A frame exceeds the limit. No further frame follows. */
  onTooLarge(problem: string): void;
}

/**
 * The frames of one gRPC call, in both directions.
 *
 * grpc-js copies every message on both sides, and passes it through several promises and a second stream. So
 * frames bypass it, on the HTTP/2 stream below. The connection, its keepalive, the headers and the
 * status stay with grpc-js. Until {@link bypass} is called, it carries the frames too.
 */
export class FrameStream {
  #http2: Http2Stream | undefined;
  /** The start of a message that is not complete yet. */
  #parts: Uint8Array[] = [];
  #partsBytes = 0;
  /** How many bytes must be there to go on: those of a prefix, or of a whole message. */
  #neededBytes = MESSAGE_PREFIX_BYTES;

  constructor(
    private readonly call: GrpcCall,
    private readonly maxBytes: number,
    private readonly listener: FrameListener,
  ) {
    call.on('data', (bytes: Buffer) => listener.onFrame(bytes));
  }

  /** Does nothing without a stream, or if grpc-js has already read a part of it. */
  bypass(http2: Http2Stream | undefined): void {
    if (http2 === undefined || http2.readableDidRead) return;
    this.#http2 = http2;
    http2.removeAllListeners('data').on('data', this.#onChunk);
  }

  /**
   * Unless the call has ended, `onWritten` follows when the frame has left this process. It must not
   * use the stream at once: Node.js may crash then (nodejs/node issue 49147).
   */
  write(frame: FrameWriter, onWritten: () => void): void {
    const http2 = this.#http2;
    // grpc-js sends the headers with the first message.
    if (http2?.sentHeaders === undefined) {
      this.call.write(frame.finish(), onWritten);
    } else if (http2.writable) {
      const pieces = frame.asMessage();
      const last = pieces.pop();
      if (pieces.length > 0) http2.cork();
      for (const piece of pieces) http2.write(piece);
      http2.write(last, onWritten);
      if (pieces.length > 0) http2.uncork();
    }
  }

  /** The frames of the current chunk, of 16 KiB at most, are still delivered. */
  pause(): void {
    (this.#http2 ?? this.call).pause();
  }

  resume(): void {
    (this.#http2 ?? this.call).resume();
  }

  readonly #onChunk = (chunk: Uint8Array): void => {
    let rest = chunk;
    while (this.#partsBytes + rest.length >= this.#neededBytes) {
      const taken = this.#neededBytes - this.#partsBytes;
      if (this.#neededBytes === MESSAGE_PREFIX_BYTES) {
        const length = readU32(this.#joined(rest, taken), 1);
        if (length > this.maxBytes) return this.#refuse(length);
        this.#neededBytes += length;
        if (length > 0) continue;
      }
      const message = this.#joined(rest, taken);
      rest = taken === rest.length ? NO_BYTES : rest.subarray(taken);
      if (this.#partsBytes > 0) [this.#parts, this.#partsBytes] = [[], 0];
      this.#neededBytes = MESSAGE_PREFIX_BYTES;
      this.listener.onFrame(message.subarray(MESSAGE_PREFIX_BYTES));
    }
    if (rest.length === 0) return;
    this.#parts.push(rest);
    this.#partsBytes += rest.length;
    this.listener.onPart?.(this.#partsBytes);
  };

  /** The parts so far and the first `bytes` of `rest`. Without parts, nothing is copied. */
  #joined(rest: Uint8Array, bytes: number): Uint8Array {
    const last = bytes === rest.length ? rest : rest.subarray(0, bytes);
    return this.#partsBytes === 0 ? last : Buffer.concat([...this.#parts, last]);
  }

  #refuse(length: number): void {
    // The stream goes on flowing, because unread data would block the connection.
    this.#http2?.off('data', this.#onChunk).on('data', () => {});
    this.listener.onTooLarge(`a frame of ${length} bytes, the limit is ${this.maxBytes}`);
  }
}
