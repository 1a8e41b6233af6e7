import { NO_BYTES } from '../../core/bytes.js';
import type { Random } from '../../io/ports/random.js';

const WRITER_ID_BYTES = 8;
const BATCH_BYTES = 512;

/** Random writer ids for commits. They are drawn in bulk, because each draw costs about 10 µs. */
export class WriterIds {
  #unused: Uint8Array = NO_BYTES;

  constructor(private readonly random: Random) {}

  next(): Uint8Array {
    const bytes = this.#unused.length > 0 ? this.#unused : this.random.bytes(BATCH_BYTES);
    this.#unused = bytes.subarray(WRITER_ID_BYTES);
    return bytes.subarray(0, WRITER_ID_BYTES);
  }
}
