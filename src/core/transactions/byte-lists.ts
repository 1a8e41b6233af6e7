import { readU32, writeU32 } from '../records/version.js';

const LENGTH_BYTES = 4;
export const TIME_BYTES = 6;

/** Joins items, each after its length in four bytes. */
export function joinList(items: readonly Uint8Array[]): Uint8Array {
  const bytes = Buffer.allocUnsafe(
    items.reduce((sum, { length }) => sum + LENGTH_BYTES + length, 0),
  );
  let at = 0;
  for (const item of items) {
    writeU32(bytes, at, item.length);
    bytes.set(item, at + LENGTH_BYTES);
    at += LENGTH_BYTES + item.length;
  }
  return bytes;
}

/** The items, as views. Empty if the bytes are no list of at most `most` items. */
export function splitList(bytes: Uint8Array, most: number): Uint8Array[] {
  const items: Uint8Array[] = [];
  for (let at = 0; at < bytes.length;) {
    const end = at + LENGTH_BYTES + readU32(bytes, at);
    if (end > bytes.length || items.length === most) return [];
    items.push(bytes.subarray(at + LENGTH_BYTES, end));
    at = end;
  }
  return items;
}
