/**
 * Decodes the binary fields in LevelDB's manifests and tables, for the code that verifies and
 * repairs those files. A varint past the end of the data reads as zero.
 */
export class FieldReader {
  at = 0;

  constructor(private readonly data: Buffer) {}

  get isAtEnd(): boolean {
    return this.at >= this.data.length;
  }

  varint(): number {
    const byte = this.data[this.at++] ?? 0;
    return byte < 0x80 ? byte : byte - 0x80 + 0x80 * this.varint();
  }

  /**
   * Returns a view of the next `length` bytes. By default, the length is read from a varint prefix.
   */
  bytes(length = this.varint()): Buffer {
    return this.data.subarray(this.at, (this.at += length));
  }

  /** Reads an unsigned little-endian integer of `length` bytes. */
  number(length: number): number {
    return this.bytes(length).readUIntLE(0, length);
  }
}

/**
 * Removes the eight bytes of type and sequence number that LevelDB appends to each key in its
 * files.
 */
export function withoutSuffix(key: Buffer): Buffer {
  return key.subarray(0, -8);
}
