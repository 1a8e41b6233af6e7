/** Reads the fields that LevelDB's manifests and tables are made of. Past the end it reads zeros. */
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

  /** A view of the next bytes. Without `length`, a varint before them gives it. */
  bytes(length = this.varint()): Buffer {
    return this.data.subarray(this.at, (this.at += length));
  }

  /** A number of `length` bytes, the lowest first. */
  number(length: number): number {
    return this.bytes(length).readUIntLE(0, length);
  }
}

/** In its files, LevelDB appends eight bytes of type and sequence number to each key. */
export function withoutSuffix(key: Buffer): Buffer {
  return key.subarray(0, -8);
}
