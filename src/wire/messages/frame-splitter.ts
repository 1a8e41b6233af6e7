import { NO_BYTES } from '../../core/bytes.js';
import { readU32 } from '../../core/records/version.js';
import { MESSAGE_PREFIX_BYTES } from './frame-writer.js';

export interface FrameListener {
  onFrame(bytes: Uint8Array): void;
  /** Called when `bytes` of a frame have arrived and the rest is still missing. */
  onPartialFrame?(bytes: number): void;
  /** Called when a frame exceeds the size limit. No further frames are delivered. */
  onTooLarge(problem: string): void;
}

/** Splits the bytes of a stream into frames (gRPC messages), on either the client or the server. */
export class FrameSplitter {
  /** The chunks received so far of an incomplete message. */
  #chunks: Uint8Array[] = [];
  #bufferedBytes = 0;
  /**
   * How many bytes of the current message must have arrived before parsing can continue: first the
   * 5-byte gRPC prefix, and once that is read, the prefix plus the length that it states.
   */
  #neededBytes = MESSAGE_PREFIX_BYTES;
  #isDiscarding = false;

  constructor(
    private readonly maxBytes: number,
    private readonly listener: FrameListener,
  ) {}

  /** A chunk may hold several messages, or part of one. Frames may be views into it. */
  push(chunk: Uint8Array): void {
    if (this.#isDiscarding) return;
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
  }

  /**
   * Returns the buffered chunks followed by the first `bytes` of `rest`. Copies only if chunks are
   * buffered.
   */
  #joinChunks(rest: Uint8Array, bytes: number): Uint8Array {
    const last = bytes === rest.length ? rest : rest.subarray(0, bytes);
    return this.#bufferedBytes === 0 ? last : Buffer.concat([...this.#chunks, last]);
  }

  #rejectOversizedFrame(length: number): void {
    this.#isDiscarding = true;
    this.listener.onTooLarge(`a frame of ${length} bytes, the limit is ${this.maxBytes}`);
  }
}
