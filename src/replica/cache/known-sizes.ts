import { SMALL_BYTES } from '../../core/byte-budget.js';
import { DEFAULT_LIMITS } from '../../core/limits.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import type { KeyIndex } from './key-index.js';

/** With each read, the size assumed for unknown keys shrinks by this factor. */
const FORGETTING = 0.9;

/**
 * LevelDB tells the size of a record only by reading it. The key index knows it for its keys. Other
 * keys are absent, belong to other nodes, or have no room in the index. They count as much as the
 * largest of the latest reads.
 */
export class KnownSizes implements RecordSizes {
  #recent = DEFAULT_LIMITS.maxValueBytes;
  #largestRead = 0;

  /** `walk.complete`: whether the index has been told of all records on disk. */
  constructor(
    private readonly index: KeyIndex,
    private readonly walk: { readonly complete: boolean },
  ) {}

  get largest(): number {
    const unseen = this.walk.complete ? 0 : this.#recent;
    return Math.max(this.index.largest, this.#largestRead, unseen);
  }

  of(key: Uint8Array): number {
    const { largest } = this;
    if (largest <= SMALL_BYTES) return 0;
    return this.index.sizeOf(key) ?? Math.min(this.#recent, largest);
  }

  saw(bytes: number): void {
    this.#recent = Math.max(bytes, Math.floor(this.#recent * FORGETTING));
    if (bytes > this.#largestRead) this.#largestRead = bytes;
  }
}
