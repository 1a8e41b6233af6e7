// Length-prefixed lists of byte strings, from which the encodings of transactions, stages, intents
// and decisions are built.

import { Buffer } from 'node:buffer';
import { NO_BYTES } from '../bytes.js';
import { readU32, writeU32 } from '../records/version.js';

const LENGTH_BYTES = 4;
/** The size of an encoded time or duration in milliseconds. */
export const TIME_BYTES = 6;

/**
 * Concatenates the items, each prefixed with its length as four bytes. The list begins at `start`,
 * and the caller must fill the bytes before that.
 */
export function joinList(items: readonly Uint8Array[], start = 0): Uint8Array {
  let size = start;
  for (const item of items) size += LENGTH_BYTES + item.length;
  const bytes = Buffer.allocUnsafe(size);
  let offset = start;
  for (const item of items) {
    writeU32(bytes, offset, item.length);
    if (item.length > 0) bytes.set(item, offset + LENGTH_BYTES);
    offset += LENGTH_BYTES + item.length;
  }
  return bytes;
}

/** Reads the items of a list that begins at `offset`, and ends with the bytes. */
export class ListReader {
  /** Cached, because `subarray` looks up the buffer for each item, which doubles the cost. */
  readonly #buffer: ArrayBufferLike;

  constructor(
    private readonly bytes: Uint8Array,
    private offset = 0,
  ) {
    this.#buffer = bytes.buffer;
  }

  get isAtEnd(): boolean {
    return this.offset >= this.bytes.length;
  }

  /**
   * Returns a view of the next item. Returns undefined, without advancing, if no whole item
   * follows.
   */
  next(): Uint8Array | undefined {
    const { bytes } = this;
    const start = this.offset + LENGTH_BYTES;
    if (start > bytes.length) return undefined;
    const length = readU32(bytes, this.offset);
    if (start + length > bytes.length) return undefined;
    this.offset = start + length;
    return length === 0 ? NO_BYTES : new Uint8Array(this.#buffer, bytes.byteOffset + start, length);
  }
}

/**
 * Returns the items as views. Returns an empty array if the bytes are malformed or hold more than
 * `maxItems` items.
 */
export function splitList(bytes: Uint8Array, maxItems: number): Uint8Array[] {
  if (bytes.length === 0) return [];
  const items: Uint8Array[] = [];
  for (const list = new ListReader(bytes); !list.isAtEnd;) {
    const item = list.next();
    if (item === undefined || items.length === maxItems) return [];
    items.push(item);
  }
  return items;
}
