// The protobufjs runtime that the generated message classes use. It decodes 64-bit integers as
// numbers, without changing any protobufjs state that the application shares.

import protobuf from 'protobufjs-8/minimal.js';

/**
 * The return type that protobufjs declares for 64-bit fields. The reader below returns numbers,
 * which protobufjs allows only for generated code, so it casts them to this type.
 */
type DeclaredInt64 = ReturnType<protobuf.Reader['uint64']>;

const MAX_VARINT_BYTES = 10;

/** Decodes a `sint64`, in which odd values stand for negative numbers. */
export function decodeZigZag(value: number): number {
  return value % 2 === 0 ? value / 2 : -(value + 1) / 2;
}

/**
 * Reads 64-bit fields as numbers. All of Quorate's fields stay below 2^53, so the numbers are
 * exact. uint64 and sint64 are the only 64-bit types in use.
 *
 * By default, protobufjs returns objects if the package `long` is installed. Its setting for that
 * affects the whole process, including any messages that the application decodes, so it is not
 * used.
 */
class NumberReader extends protobuf.Reader {
  static override create(bytes: Uint8Array): NumberReader {
    return new NumberReader(bytes);
  }

  override uint64(): DeclaredInt64 {
    return this.#readVarint() as unknown as DeclaredInt64;
  }

  override sint64(): DeclaredInt64 {
    return decodeZigZag(this.#readVarint()) as unknown as DeclaredInt64;
  }

  #readVarint(): number {
    let value = 0;
    let multiplier = 1;
    for (let i = 0; i < MAX_VARINT_BYTES; i++) {
      if (this.pos >= this.len) throw new RangeError(`index out of range: ${this.pos}`);
      const byte = this.buf[this.pos++] as number;
      value += (byte & 0x7f) * multiplier;
      if (byte < 0x80) return value;
      multiplier *= 0x80;
    }
    throw new Error('invalid varint encoding');
  }
}

/**
 * A copy of protobufjs without its process-wide state. The generated code imports it through `pbjs
 * --dependency`.
 */
const runtime = { ...protobuf, Reader: NumberReader, roots: {} };
runtime.util = Object.create(protobuf.util, { Long: { value: null } }) as never;

export { runtime as default };
