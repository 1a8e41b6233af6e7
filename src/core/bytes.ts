// Small helpers for converting and copying byte arrays.

// The global `Buffer` is a getter, which runs at each use. Modules on the hot path therefore import
// `Buffer` instead.
import { Buffer } from 'node:buffer';

export const NO_BYTES = new Uint8Array(0);

/** Returns the bytes as a Buffer. Treat it as read-only, because it may be a view or a copy. */
export function asBuffer(bytes: Uint8Array): Buffer {
  if (bytes instanceof Buffer) return bytes;
  // V8 stores arrays of up to 64 bytes on its heap, and accessing their `buffer` costs more than a
  // copy. An array with an offset is already a view of a buffer.
  if (bytes.length <= 64 && !bytes.byteOffset) return Buffer.from(bytes);
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Copies a view, so that the buffer behind it can be freed. `Buffer.from` would pin its pool. */
export function copyBytes(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}

/** Does the same as `Buffer.from(bytes)`, in half the time. */
export function copyToBuffer(bytes: Uint8Array): Buffer {
  const copy = Buffer.allocUnsafe(bytes.length);
  copy.set(bytes);
  return copy;
}

/**
 * Converts each byte to one character. Different keys give different strings, which can be Map
 * keys.
 */
export function toLatin1(bytes: Uint8Array): string {
  return asBuffer(bytes).toString('latin1');
}

/** Encodes an unsigned integer as six big-endian bytes. */
export function encodeUint48(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(6);
  bytes.writeUIntBE(value, 0, 6);
  return bytes;
}

export function toHex(bytes: Uint8Array): string {
  return asBuffer(bytes).toString('hex');
}
