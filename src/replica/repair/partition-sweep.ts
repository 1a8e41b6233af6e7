// The state of one sweep of a partition (sweep.ts). The sweep reads the partition's records,
// recomputes the segments' digests and the record counts, and compares the digests with the
// in-memory tree.

import { HashTree } from '../../core/hash-tree.js';
import { isTombstone } from '../../core/records/record.js';
import type { Recount, Trees } from '../merkle/trees.js';

export interface SweepResult {
  /** Intact records that were kept. */
  readonly records: number;
  /** The number of kept records that are not tombstones. */
  readonly keys: number;
  /**
   * The size on disk of the kept records that are not tombstones, with their keys, before
   * compression.
   */
  readonly keyBytes: number;
  /** Records that were removed. */
  readonly dropped: number;
  /** Damaged records. The replica remembers their keys. */
  readonly corrupt: number;
  /** Segments whose digest differs from the disk although they have no damaged record. */
  readonly differing: number;
}

/**
 * A sweep proceeds in steps of a few segments, between which writes continue. For each step, call
 * `add` or `addCorrupt` for each record, then `reconcileTree` and `advance`.
 */
export class PartitionSweep {
  /** The first segment that has not been checked. */
  nextSegment = 0;
  /** The new record counts, which replace the partition's old ones when the sweep ends. */
  readonly #recount: Recount;
  /** The digests of the records on disk. */
  readonly #diskTree = new HashTree();
  /** The segments that have a damaged record. */
  readonly #corruptSegments = new Set<number>();
  readonly #result = { records: 0, keys: 0, keyBytes: 0, dropped: 0, corrupt: 0, differing: 0 };

  constructor(
    readonly partition: number,
    private readonly trees: Trees,
    /** Selects the records that the sweep's caller removes from the disk. */
    private readonly shouldDrop: (record: Uint8Array) => boolean,
  ) {
    this.#recount = trees.startRecount(partition);
  }

  /** Adds an intact record. Returns true if it is to be removed. */
  add(segment: number, key: Uint8Array, record: Uint8Array): boolean {
    // A segment's digest is the XOR of its records' digests, so toggling adds the record.
    this.#diskTree.toggle(segment, record);
    const isDropped = this.shouldDrop(record);
    if (isDropped) {
      this.#result.dropped += 1;
    } else {
      this.#result.records += 1;
      this.#recount.counts.add(segment, record);
      if (!isTombstone(record)) {
        this.#result.keys += 1;
        // The key counts twice, because the segment index stores a second copy of it.
        this.#result.keyBytes += record.length + 2 * key.length;
      }
    }
    return isDropped;
  }

  addCorrupt(segment: number): void {
    this.#corruptSegments.add(segment);
    this.#result.corrupt += 1;
  }

  /**
   * Compares the in-memory tree with the disk, for the segments from `nextSegment` to `until`
   * (exclusive). If a segment differs and has a damaged record, its digest is corrected to that of
   * its intact records. Any other difference is only counted.
   *
   * Call this after adding the segments' records, and before dropped records are removed from the
   * in-memory tree, because `#diskTree` includes them.
   */
  reconcileTree(until: number): void {
    for (let segment = this.nextSegment; segment < until; segment++) {
      if (this.trees.matchesSegment(this.partition, segment, this.#diskTree)) continue;
      if (this.#corruptSegments.has(segment))
        this.trees.setSegment(this.partition, segment, this.#diskTree);
      else this.#result.differing += 1;
    }
  }

  /**
   * Marks the segments before `until` as finished, once the removed records are out of the tree.
   * From now on, writes to these segments update the new counts.
   */
  advance(until: number): void {
    this.nextSegment = until;
    this.#recount.countedTo = until;
  }

  /** False if the trees are being rebuilt. They must then be neither compared nor changed. */
  get isValid(): boolean {
    return this.#recount.isValid;
  }

  /** Installs the new record counts, and returns the totals. */
  end(): SweepResult {
    this.trees.endRecount(this.#recount);
    return this.#result;
  }
}
