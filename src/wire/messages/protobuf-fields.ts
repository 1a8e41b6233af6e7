/**
 * Helpers for the protobuf messages that are encoded by hand for speed. The `*Size` functions
 * return a field's encoded size. The `put*` functions write a field at an offset, and return the
 * offset after it.
 *
 * A field that has its default value is omitted. A tag holds the field number and wire type in one
 * byte, so only fields 1 to 15 are supported.
 */

/** Shorter data is copied byte by byte, which is faster than calling `set`. */
const MIN_BULK_COPY_BYTES = 24;

type Bytes = Uint8Array | null | undefined;

export function numberSize(value: number | null | undefined): number {
  return value ? 1 + varintSize(value) : 0;
}

/** `bytes` may be any object that has a length. */
export function bytesSize(bytes: { readonly length: number } | null | undefined): number {
  return bytes && bytes.length > 0 ? elementSize(bytes) : 0;
}

/** Returns the size of one element of a repeated field, which is written even if it is empty. */
export function elementSize(bytes: { readonly length: number }): number {
  return 1 + varintSize(bytes.length) + bytes.length;
}

/** A varint has seven bits per byte, so the thresholds are 2^7, 2^14, 2^21 and 2^28. */
function varintSize(value: number): number {
  if (value < 0x80) return 1;
  if (value < 0x4000) return 2;
  if (value < 0x20_0000) return 3;
  return value < 0x1000_0000 ? 4 : 4 + varintSize(Math.floor(value / 0x1000_0000));
}

export function putNumber(
  out: Uint8Array,
  offset: number,
  tag: number,
  value: number | null | undefined,
): number {
  if (!value) return offset;
  out[offset] = tag;
  return putVarint(out, offset + 1, value);
}

export function putBytes(out: Uint8Array, offset: number, tag: number, bytes: Bytes): number {
  return bytes && bytes.length > 0 ? putElement(out, offset, tag, bytes) : offset;
}

export function putElement(
  out: Uint8Array,
  offset: number,
  tag: number,
  bytes: Uint8Array,
): number {
  out[offset] = tag;
  const start = putVarint(out, offset + 1, bytes.length);
  if (bytes.length < MIN_BULK_COPY_BYTES) {
    for (let i = 0; i < bytes.length; i++) out[start + i] = bytes[i] as number;
  } else out.set(bytes, start);
  return start + bytes.length;
}

/** Writes a number of up to 2^53 as a varint: seven bits per byte, least significant first. */
export function putVarint(out: Uint8Array, start: number, value: number): number {
  let offset = start;
  let rest = value;
  // The bit 128 means that more bytes follow. Shifts work only on 32 bits, so larger numbers are
  // divided first.
  for (; rest > 0x7fff_ffff; rest = Math.floor(rest / 128)) out[offset++] = (rest & 127) | 128;
  for (; rest > 127; rest >>>= 7) out[offset++] = (rest & 127) | 128;
  out[offset] = rest;
  return offset + 1;
}
