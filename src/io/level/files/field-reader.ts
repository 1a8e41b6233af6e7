/**
 * Decodes the binary fields in LevelDB's manifests and tables, for the code that verifies and
 * repairs those files. A varint past the end of the data reads as zero.
 */
export class FieldReader {
  offset = 0;

  constructor(private readonly data: Buffer) {}

  get isAtEnd(): boolean {
    return this.offset >= this.data.length;
  }

  /**
   * Reads a varint: seven bits per byte, lowest first. A set top bit means that more bytes follow.
   */
  readVarint(): number {
    const byte = this.data[this.offset++] ?? 0;
    return byte < 0x80 ? byte : byte - 0x80 + 0x80 * this.readVarint();
  }

  /**
   * Returns a view of the next `length` bytes. By default, the length is read from a varint prefix.
   */
  readBytes(length = this.readVarint()): Buffer {
    const start = this.offset;
    this.offset += length;
    return this.data.subarray(start, this.offset);
  }

  /** Reads an unsigned little-endian integer of `length` bytes. */
  readUint(length: number): number {
    return this.readBytes(length).readUIntLE(0, length);
  }
}

/**
 * Removes the eight bytes of type and sequence number that LevelDB appends to each key in its
 * files.
 */
export function stripKeySuffix(key: Buffer): Buffer {
  return key.subarray(0, -8);
}
