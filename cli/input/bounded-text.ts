// Collects the bytes of one line or record of an input file, up to a size limit. The line splitter
// and the JSON array splitter use it for text that spans several chunks of the stream.

import { isUtf8 } from 'node:buffer';
import { asBuffer } from '../../src/core/bytes.js';

/** The maximum size of a line or record. It bounds memory use for any input. */
export const MAX_RECORD_BYTES = 16 * 1024 * 1024;

/** The problem that is reported for invalid UTF-8. It completes a sentence such as "line 7 ...". */
export const NOT_UTF8 = 'is not UTF-8; if it is Windows-1252, give --encoding windows-1252';

export interface CollectedText {
  readonly text: string;
  /**
   * Why the text cannot be used: it is {@link NOT_UTF8}, or it is too long, in which case `text` is
   * empty.
   */
  readonly problem?: string | undefined;
}

/**
 * A buffer for one text. Once the text exceeds `maxBytes`, its bytes are counted but not stored.
 */
export class BoundedText {
  #parts: Uint8Array[] = [];
  #bytes = 0;

  constructor(private readonly maxBytes: number) {}

  get isEmpty(): boolean {
    return this.#bytes === 0;
  }

  add(chunk: Uint8Array, from: number, to: number): void {
    if (to === from) return;
    this.#bytes += to - from;
    if (this.#bytes > this.maxBytes) this.#parts = [];
    else this.#parts.push(chunk.subarray(from, to));
  }

  /** Returns the collected text, and empties the buffer for the next one. */
  take(): CollectedText {
    const bytes = this.#bytes;
    const joined = this.#parts.length === 1 ? this.#parts[0] : Buffer.concat(this.#parts);
    this.#parts = [];
    this.#bytes = 0;
    if (bytes > this.maxBytes) {
      return { text: '', problem: `is ${bytes} bytes long, the limit is ${this.maxBytes}` };
    }
    const buffer = asBuffer(joined as Uint8Array);
    // Invalid UTF-8 is decoded as Latin-1, which accepts any bytes, so that the text can be
    // reported.
    return isUtf8(buffer)
      ? { text: buffer.toString('utf8') }
      : { text: buffer.toString('latin1'), problem: NOT_UTF8 };
  }
}
