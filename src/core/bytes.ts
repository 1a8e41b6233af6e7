export const NO_BYTES = new Uint8Array(0);

/** The bytes as a Buffer, for reading only: it may be a view or a copy. */
export function bufferOf(bytes: Uint8Array): Buffer {
  if (bytes instanceof Buffer) return bytes;
  // V8 keeps up to 64 bytes in its heap. Asking for their `buffer` costs more than a copy.
  // Bytes with an offset are a view of a buffer already.
  if (bytes.length <= 64 && !bytes.byteOffset) return Buffer.from(bytes);
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** A copy of a view, so that the buffer behind it can be freed. */
export function copyOf(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}

/** One character for each byte. Different keys give different strings, so a Map can hold them. */
export function latin1Of(bytes: Uint8Array): string {
  return bufferOf(bytes).toString('latin1');
}

/** A whole number in six bytes, the highest first. */
export function encodeUint48(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(6);
  bytes.writeUIntBE(value, 0, 6);
  return bytes;
}

export function hexOf(bytes: Uint8Array): string {
  return bufferOf(bytes).toString('hex');
}
