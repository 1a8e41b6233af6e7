// Length-prefixed lists of byte strings, from which the encodings of transactions, intents and
// decisions are built.

import { readU32, writeU32 } from '../records/version.js';

const LENGTH_BYTES = 4;
/** The size of an encoded time or duration in milliseconds. */
export const TIME_BYTES = 6;

/** Concatenates the items, each prefixed with its length as four bytes. */
export function joinList(items: readonly Uint8Array[]): Uint8Array {
  const bytes = Buffer.allocUnsafe(
    items.reduce((sum, { length }) => sum + LENGTH_BYTES + length, 0),
  );
  let offset = 0;
  for (const item of items) {
    writeU32(bytes, offset, item.length);
    bytes.set(item, offset + LENGTH_BYTES);
    offset += LENGTH_BYTES + item.length;
  }
  return bytes;
}

/**
 * Returns the items as views. Returns an empty array if the bytes are malformed or hold more than
 * `maxItems` items.
 */
export function splitList(bytes: Uint8Array, maxItems: number): Uint8Array[] {
  const items: Uint8Array[] = [];
  for (let offset = 0; offset < bytes.length;) {
    const end = offset + LENGTH_BYTES + readU32(bytes, offset);
    if (end > bytes.length || items.length === maxItems) return [];
    items.push(bytes.subarray(offset + LENGTH_BYTES, end));
    offset = end;
  }
  return items;
}
