import type { FrameBody } from '../../../src/wire/messages/frame-writer.js';

/** The bytes that a body writes into a frame. */
export function written(body: FrameBody): Uint8Array {
  const bytes = new Uint8Array(body.length);
  body.writeTo(bytes, 0);
  return bytes;
}
