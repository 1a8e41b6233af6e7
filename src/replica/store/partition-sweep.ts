import { HashTree } from '../../core/hash-tree.js';
import { isTombstone } from '../../core/records/record.js';
import type { Recount, Trees } from '../merkle/trees.js';

export interface SweepResult {
  /** Intact records that were kept. */
  readonly records: number;
  /** How many of these are not tombstones, and their bytes before compression. */
  readonly keys: number;
  readonly keyBytes: number;
  /** Records that were removed. */
  readonly dropped: number;
  /** Damaged records. The replica remembers their keys. */
  readonly corrupt: number;
  /** Segments without damaged records whose digest differs from the disk. */
  readonly differing: number;
}

export class PartitionSweep {
  /** The first segment that has not been checked. */
  next = 0;
  readonly #recount: Recount;
  /** The digests of the records on disk. */
  readonly #disk = new HashTree();
  readonly #corrupt = new Set<number>();
  readonly #result = { records: 0, keys: 0, keyBytes: 0, dropped: 0, corrupt: 0, differing: 0 };

  constructor(
    readonly partition: number,
    private readonly trees: Trees,
    private readonly drop: (record: Uint8Array) => boolean,
  ) {
    this.#recount = trees.recount(partition);
  }

  /** Adds an intact record. Returns true if it is to be removed. */
  add(segment: number, key: Uint8Array, record: Uint8Array): boolean {
    this.#disk.toggle(segment, record);
    const isDropped = this.drop(record);
    if (isDropped) {
      this.#result.dropped += 1;
    } else {
      this.#result.records += 1;
      this.#recount.counts.add(segment, record);
      if (!isTombstone(record)) {
        this.#result.keys += 1;
        // The index has a second copy of the key.
        this.#result.keyBytes += record.length + 2 * key.length;
      }
    }
    return isDropped;
  }

  addCorrupt(segment: number): void {
    this.#corrupt.add(segment);
    this.#result.corrupt += 1;
  }

  /**
   * Compares the trees with the disk, for all segments before `until`. Their records must have
   * been added, and those to be removed must still be in the trees.
   */
  check(until: number): void {
    for (let segment = this.next; segment < until; segment++) {
      if (this.trees.hasSegment(this.partition, segment, this.#disk)) continue;
      if (this.#corrupt.has(segment)) this.trees.setSegment(this.partition, segment, this.#disk);
      else this.#result.differing += 1;
    }
  }

  /**
   * The segments before `until` are finished, and removed records are out of the trees. From now
   * on the count follows changes of these segments.
   */
  advance(until: number): void {
    this.next = until;
    this.#recount.countedTo = until;
  }

  /** False if the trees are being rebuilt. Then they must be neither compared nor changed. */
  get isValid(): boolean {
    return this.#recount.isValid;
  }

  end(): SweepResult {
    this.trees.endRecount(this.#recount);
    return this.#result;
  }
}
