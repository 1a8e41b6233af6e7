import { Buffer } from 'node:buffer';
import { MESSAGE_PREFIX_BYTES } from './frame-writer.js';

export interface FrameListener {
  /** Receives a frame as views into the stream's chunks. None of the views is empty. */
  onFrame(chunks: readonly Uint8Array[]): void;
  /** Called when `bytes` of a frame have arrived and the rest is still missing. */
  onPartialFrame?(bytes: number): void;
  /** Called when a frame exceeds the size limit. No further frames are delivered. */
  onTooLarge(problem: string): void;
}

/** Splits the bytes of a stream into frames (gRPC messages), on either the client or the server. */
export class FrameSplitter {
  /** The chunks received so far of the current frame, if it is incomplete. */
  #chunks: Uint8Array[] | undefined;
  /** How much of the current frame has arrived, including its 5-byte gRPC prefix. */
  #receivedBytes = 0;
  /** The length that the prefix states, as far as the prefix has been read. */
  #length = 0;
  #isDiscarding = false;

  constructor(
    private readonly maxBytes: number,
    private readonly listener: FrameListener,
  ) {}

  /** A chunk may hold several frames, or part of one. */
  push(chunk: Uint8Array): void {
    if (this.#isDiscarding) return;
    let offset = 0;
    while (offset < chunk.length) {
      offset = this.#readPrefix(chunk, offset);
      if (this.#receivedBytes < MESSAGE_PREFIX_BYTES) break;
      if (this.#length > this.maxBytes) return this.#rejectOversizedFrame();
      const frameBytes = MESSAGE_PREFIX_BYTES + this.#length;
      const end = Math.min(chunk.length, offset + frameBytes - this.#receivedBytes);
      if (end > offset)
        this.#add(end - offset < chunk.length ? chunk.subarray(offset, end) : chunk);
      offset = end;
      if (this.#receivedBytes === frameBytes) this.#deliver();
    }
    if (this.#receivedBytes > 0) this.listener.onPartialFrame?.(this.#receivedBytes);
  }

  /** Reads what is missing of the prefix, as far as the chunk has it. Returns the next offset. */
  #readPrefix(chunk: Uint8Array, start: number): number {
    let offset = start;
    for (; this.#receivedBytes < MESSAGE_PREFIX_BYTES && offset < chunk.length; offset++) {
      // The first byte is a compression flag, and the others are the length.
      if (this.#receivedBytes++ > 0) this.#length = this.#length * 256 + (chunk[offset] as number);
    }
    return offset;
  }

  #add(chunk: Uint8Array): void {
    if (this.#chunks === undefined) this.#chunks = [chunk];
    else this.#chunks.push(chunk);
    this.#receivedBytes += chunk.length;
  }

  #deliver(): void {
    const chunks = this.#chunks ?? [];
    this.#chunks = undefined;
    this.#receivedBytes = this.#length = 0;
    this.listener.onFrame(chunks);
  }

  #rejectOversizedFrame(): void {
    this.#isDiscarding = true;
    this.listener.onTooLarge(`a frame of ${this.#length} bytes, the limit is ${this.maxBytes}`);
  }
}

/** Returns a frame in one piece. Copies only if the frame has several chunks. */
export function joinChunks(chunks: readonly Uint8Array[]): Uint8Array {
  return chunks.length === 1 ? (chunks[0] as Uint8Array) : Buffer.concat(chunks);
}
