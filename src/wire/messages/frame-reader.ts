// Protobuf readers that avoid copies: `FrameReader` for the generated decoders, and `ChunkReader`
// for those of frame-decoder.ts.

import { Buffer, isUtf8 } from 'node:buffer';
import { asBuffer, NO_BYTES } from '../../core/bytes.js';
import protobuf, { decodeZigZag } from './protobuf.js';

/**
 * Returns byte fields as views into the message. A page can have thousands of them, and creating a
 * view on the ArrayBuffer takes a quarter of the time of slicing a Buffer.
 */
export class FrameReader extends protobuf.Reader {
  private readonly arrayBuffer: ArrayBufferLike;
  private readonly start: number;

  constructor(bytes: Uint8Array) {
    super(bytes);
    this.arrayBuffer = bytes.buffer;
    this.start = bytes.byteOffset;
  }

  /**
   * protobuf.js calls this to extract each `bytes` field. The offsets are relative to the message.
   */
  override raw(start: number, end: number): Uint8Array {
    return new Uint8Array(this.arrayBuffer, this.start + start, end - start);
  }
}

/**
 * A varint of 64 bits has at most ten bytes, each with seven bits. The eighth bit (0x80) says that
 * more bytes follow.
 */
const MAX_VARINT_BITS = 70;
/** A tag is the field number × 8 plus the wire type, and field numbers start at 1. */
const MIN_TAG = 8;
const MAX_TAG = 0xffff_ffff;
// Protobuf's wire types.
const VARINT = 0;
const FIXED_8_BYTES = 1;
const LENGTH_DELIMITED = 2;
const FIXED_4_BYTES = 5;

/**
 * Reads protobuf values from a message that arrived in chunks, none of them empty. Every method
 * throws if its value is malformed, or reaches beyond the message.
 */
export class ChunkReader {
  readonly #chunks: readonly Uint8Array[];
  #index = 0;
  #chunk: Uint8Array;
  /** Caches the current chunk's `buffer`, because that getter is a slow native call. */
  #buffer: ArrayBufferLike | undefined;
  /** The read position and the end of the message, both from the start of the current chunk. */
  #offset = 0;
  #end = 0;

  constructor(chunks: readonly Uint8Array[]) {
    this.#chunks = chunks;
    this.#chunk = chunks[0] ?? NO_BYTES;
    for (const chunk of chunks) this.#end += chunk.length;
  }

  get hasMore(): boolean {
    return this.#offset < this.#end;
  }

  /** Confines reading to the nested message that follows. Pass the result to {@link leave}. */
  enter(): number {
    const length = this.#readLength();
    const bytesAfter = this.#end - this.#offset - length;
    this.#end -= bytesAfter;
    return bytesAfter;
  }

  /** Returns to the outer message, after the whole nested one has been read. */
  leave(bytesAfter: number): void {
    this.#end += bytesAfter;
  }

  tag(): number {
    return this.uint64();
  }

  /** The result is exact up to 2^53, which none of Quorate's fields exceed. */
  uint64(): number {
    let byte = this.#readByte();
    if (byte < 0x80) return byte;
    let value = byte & 0x7f;
    for (let bits = 7, factor = 0x80; bits < MAX_VARINT_BITS; bits += 7, factor *= 0x80) {
      byte = this.#readByte();
      value += (byte & 0x7f) * factor;
      if (byte < 0x80) return value;
    }
    throw new Error('invalid varint encoding');
  }

  sint64(): number {
    return decodeZigZag(this.uint64());
  }

  /** Returns the lowest 32 bits of a varint. A negative number is sent with all 64. */
  int32(): number {
    let value = 0;
    for (let bits = 0; bits < MAX_VARINT_BITS; bits += 7) {
      const byte = this.#readByte();
      if (bits < 32) value |= (byte & 0x7f) << bits;
      if (byte < 0x80) return value;
    }
    throw new Error('invalid varint encoding');
  }

  uint32(): number {
    return this.int32() >>> 0;
  }

  bool(): boolean {
    return this.uint64() !== 0;
  }

  /**
   * Returns a view if the bytes lie in one chunk, and otherwise a copy. Only a copy is a `Buffer`,
   * so a caller that retains the bytes can tell whether it must copy them.
   */
  bytes(): Uint8Array {
    const length = this.#readLength();
    const start = this.#offset;
    const chunk = this.#chunk;
    if (start + length > chunk.length) return this.#copy(length);
    this.#offset += length;
    return new Uint8Array((this.#buffer ??= chunk.buffer), chunk.byteOffset + start, length);
  }

  string(): string {
    const bytes = asBuffer(this.bytes());
    if (!isUtf8(bytes)) throw new Error('a string is not UTF-8');
    return bytes.toString();
  }

  /** Skips the value of an unknown field. Groups are refused, because proto3 has none. */
  skip(tag: number): void {
    if (tag < MIN_TAG || tag > MAX_TAG) throw new Error(`invalid tag ${tag}`);
    const wireType = tag & 7;
    if (wireType === VARINT) this.uint64();
    else if (wireType === LENGTH_DELIMITED) this.bytes();
    else if (wireType === FIXED_8_BYTES || wireType === FIXED_4_BYTES) {
      for (let left = wireType === FIXED_8_BYTES ? 8 : 4; left > 0; left--) this.#readByte();
    } else throw new Error(`invalid wire type ${wireType}`);
  }

  #readLength(): number {
    const length = this.uint64();
    if (length > this.#end - this.#offset) throw new RangeError('a field is cut short');
    return length;
  }

  #readByte(): number {
    if (this.#offset >= this.#end) throw new RangeError('a field is cut short');
    if (this.#offset === this.#chunk.length) this.#nextChunk();
    return this.#chunk[this.#offset++] as number;
  }

  #copy(length: number): Buffer {
    const copy = Buffer.allocUnsafe(length);
    for (let copied = 0; copied < length;) {
      if (this.#offset === this.#chunk.length) this.#nextChunk();
      const start = this.#offset;
      this.#offset = Math.min(this.#chunk.length, start + length - copied);
      copy.set(this.#chunk.subarray(start, this.#offset), copied);
      copied += this.#offset - start;
    }
    return copy;
  }

  #nextChunk(): void {
    this.#end -= this.#offset;
    this.#offset = 0;
    this.#chunk = this.#chunks[++this.#index] as Uint8Array;
    this.#buffer = undefined;
  }
}
