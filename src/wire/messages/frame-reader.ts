import protobuf from './protobuf.js';

/**
 * A protobuf reader for frames, the messages that carry batches of calls or responses. It returns
 * byte fields as views into the frame instead of copies. A frame can have thousands of them, and
 * creating a view on the ArrayBuffer takes a quarter of the time of slicing a Buffer.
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
   * protobuf.js calls this to extract each `bytes` field. The offsets are relative to the frame.
   */
  override raw(start: number, end: number): Uint8Array {
    return new Uint8Array(this.arrayBuffer, this.start + start, end - start);
  }
}
