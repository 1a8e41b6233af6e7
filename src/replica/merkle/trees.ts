import {
  combineDigests,
  HashTree,
  digestBytes,
  SEGMENTS,
  SEGMENTS_PER_GROUP,
  segmentOf,
  GROUPS,
  TREE_DIGEST_BYTES,
} from '../../core/hash-tree.js';
import {
  countPartitions,
  partitionsIn,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { hasExpiry, isTombstone } from '../../core/records/record.js';
import { MAX_WALL_MS } from '../../core/records/version.js';
import { DropTimes } from './drop-times.js';

const COUNTS_BYTES = 3 * 4 + 6;
const SAVED_SEGMENT_BYTES = 2 + TREE_DIGEST_BYTES;

/** How many records a partition has, by kind. */
export interface PartitionCounts {
  /** Tombstones included. */
  readonly records: number;
  readonly tombstones: number;
  /** Records with an expiry that are not tombstones. */
  readonly expiring: number;
}

class Counts implements PartitionCounts {
  records = 0;
  tombstones = 0;
  expiring = 0;
  dropTimes = new DropTimes();

  /** A whole record. */
  add(segment: number, record: Uint8Array): void {
    this.#count(record, 1);
    this.dropTimes.note(segment, record);
  }

  /** `before` may be a header. Its drop time stays. */
  replace(segment: number, before: Uint8Array | undefined, after: Uint8Array | undefined): void {
    if (before !== undefined) this.#count(before, -1);
    if (after !== undefined) this.add(segment, after);
  }

  clearUnusedDropTimes(): void {
    if (this.tombstones === 0 && this.expiring === 0) this.dropTimes.clear();
  }

  #count(record: Uint8Array, by: 1 | -1): void {
    this.records += by;
    if (isTombstone(record)) this.tombstones += by;
    else if (hasExpiry(record)) this.expiring += by;
  }
}

/** Counts the records of a partition again, segment by segment, while they change. */
export class Recount {
  readonly counts = new Counts();
  /** All segments below this one have been counted. From now on the count follows their changes. */
  countedTo = 0;
  /** False once the trees were cleared, or another count began: this one will have no effect. */
  isValid = true;

  constructor(readonly partition: number) {}
}

/**
 * The hash trees of a node, one for each partition that holds something, and the counts of
 * records. They describe what is on disk: after each sync, the writer of a record calls
 * `replace`, and nothing else changes them.
 *
 * After a crash the trees start empty, and a walk adds the records of a snapshot while commits go
 * on. The order does not matter, because digests are combined by XOR: a commit takes out the old
 * record and puts in the new one, and the walk adds the old one sooner or later. When it has
 * ended, the trees are `ready`.
 */
export class Trees {
  readonly #trees = Array.from({ length: PARTITIONS }, (): HashTree | undefined => undefined);
  #counts = Array.from({ length: PARTITIONS }, () => new Counts());
  #recount: Recount | undefined;
  #ready = false;

  /** False while they are being rebuilt. They mean nothing until then. */
  get ready(): boolean {
    return this.#ready;
  }

  get sizeBytes(): number {
    return this.#trees.reduce((sum, tree) => sum + (tree?.sizeBytes ?? 0), 0);
  }

  /** The walk has added all records. */
  complete(): void {
    this.#ready = true;
    for (const counts of this.#counts) counts.clearUnusedDropTimes();
  }

  /** Empties the trees. They are not ready until {@link complete}. */
  clear(): void {
    this.#ready = false;
    this.#trees.fill(undefined);
    this.#counts = Array.from({ length: PARTITIONS }, () => new Counts());
    if (this.#recount) this.#recount.isValid = false;
  }

  /** On disk, `after` has replaced `before`, which may be a header. Undefined means no record. */
  replace(keyHash: number, before: Uint8Array | undefined, after: Uint8Array | undefined): void {
    const partition = partitionOf(keyHash);
    const tree = (this.#trees[partition] ??= new HashTree());
    const segment = segmentOf(keyHash);
    if (before !== undefined && after !== undefined) tree.exchange(segment, before, after);
    else if (before !== undefined) tree.toggle(segment, before);
    else if (after !== undefined) tree.toggle(segment, after);
    const counts = this.#counts[partition] as Counts;
    counts.replace(segment, before, after);
    // During a rebuild, a record that could be dropped may still have to be added.
    if (this.#ready) counts.clearUnusedDropTimes();
    const recount = this.#recount;
    if (recount?.isValid && recount.partition === partition && segment < recount.countedTo) {
      recount.counts.replace(segment, before, after);
    }
  }

  counts(partition: number): PartitionCounts {
    return this.#counts[partition] as Counts;
  }

  /** After a recount or a rebuild this is a new object. Changes of the old one then do no harm. */
  dropTimes(partition: number): DropTimes {
    return (this.#counts[partition] as Counts).dropTimes;
  }

  totals(): PartitionCounts {
    const totals = new Counts();
    for (const counts of this.#counts) {
      totals.records += counts.records;
      totals.tombstones += counts.tombstones;
      totals.expiring += counts.expiring;
    }
    return totals;
  }

  /** Begins to count the records of a partition again, and voids any unfinished count. */
  recount(partition: number): Recount {
    if (this.#recount) this.#recount.isValid = false;
    return (this.#recount = new Recount(partition));
  }

  /** All segments have been counted. The result replaces the old counts if it is still valid. */
  endRecount(recount: Recount): void {
    if (!recount.isValid) return;
    recount.isValid = false;
    recount.counts.clearUnusedDropTimes();
    this.#counts[recount.partition] = recount.counts;
  }

  /** The digests of these partitions, 8 bytes each, in order. */
  digests(partitions: PartitionSet): Uint8Array {
    const digests = new Uint8Array(countPartitions(partitions) * TREE_DIGEST_BYTES);
    for (const [i, partition] of partitionsIn(partitions).entries())
      this.#trees[partition]?.writeWhole(digests, i * TREE_DIGEST_BYTES);
    return digests;
  }

  /** One digest for all these partitions. */
  combined(partitions: PartitionSet): Uint8Array {
    return combineDigests(partitions, this.digests(partitions));
  }

  /** The digests of all groups of a partition, in order. They are halves unless `wide`. */
  groupDigests(partition: number, wide: boolean): Uint8Array {
    const tree = this.#trees[partition];
    return written(GROUPS, wide, (group, out, at) => tree?.writeGroup(group, out, at));
  }

  /** The digests of all segments of these groups, in order. They are halves unless `wide`. */
  segmentDigests(partition: number, groups: Uint8Array, wide: boolean): Uint8Array {
    const tree = this.#trees[partition];
    return written(groups.length * SEGMENTS_PER_GROUP, wide, (i, out, at) => {
      const group = groups[Math.floor(i / SEGMENTS_PER_GROUP)] as number;
      tree?.writeSegment(group * SEGMENTS_PER_GROUP + (i % SEGMENTS_PER_GROUP), out, at);
    });
  }

  /** Sets the digest of a segment to that of `disk`, a tree of the records on disk. */
  setSegment(partition: number, segment: number, disk: HashTree): void {
    (this.#trees[partition] ??= new HashTree()).copySegment(segment, disk);
  }

  /** Whether the digest of a segment equals that of `disk`. */
  hasSegment(partition: number, segment: number, disk: HashTree): boolean {
    return this.#trees[partition]?.equalsSegment(segment, disk) ?? disk.isSegmentEmpty(segment);
  }

  /**
   * The counts and all segments that are not empty, for {@link load}. Undefined if the partition
   * has never held anything.
   */
  save(partition: number): Uint8Array | undefined {
    const tree = this.#trees[partition];
    const counts = this.#counts[partition] as Counts;
    if (tree === undefined) return undefined;
    const saved = Buffer.alloc(COUNTS_BYTES + SEGMENTS * SAVED_SEGMENT_BYTES);
    // A damaged record that became readable again was never counted, so a count may be below
    // zero. That must not prevent a clean stop; the scrub corrects it.
    saved.writeUInt32BE(Math.max(counts.records, 0), 0);
    saved.writeUInt32BE(Math.max(counts.tombstones, 0), 4);
    saved.writeUInt32BE(Math.max(counts.expiring, 0), 8);
    saved.writeUIntBE(Math.min(counts.dropTimes.earliestMs, MAX_WALL_MS), 12, 6);
    let at = COUNTS_BYTES;
    for (let segment = 0; segment < SEGMENTS; segment++) {
      if (tree.isSegmentEmpty(segment)) continue;
      saved.writeUInt16BE(segment, at);
      tree.writeSegment(segment, saved, at + 2);
      at += SAVED_SEGMENT_BYTES;
    }
    return saved.subarray(0, at);
  }

  /** Restores an empty partition from what {@link save} returned. */
  load(partition: number, saved: Buffer): void {
    const counts = this.#counts[partition] as Counts;
    counts.records = saved.readUInt32BE(0);
    counts.tombstones = saved.readUInt32BE(4);
    counts.expiring = saved.readUInt32BE(8);
    counts.dropTimes = new DropTimes(saved.readUIntBE(12, 6));
    const tree = new HashTree();
    this.#trees[partition] = tree;
    for (let at = COUNTS_BYTES; at < saved.length; at += SAVED_SEGMENT_BYTES) {
      tree.readSegment(saved.readUInt16BE(at), saved, at + 2);
    }
  }
}

/** `count` digests in a row. `write` writes whole ones; unless `wide`, only halves are kept. */
function written(
  count: number,
  wide: boolean,
  write: (index: number, out: Uint8Array, at: number) => void,
): Uint8Array {
  const width = digestBytes(wide);
  // Each narrow digest overwrites the second half of the one before it. The last one needs room
  // for its own.
  const room = new Uint8Array(count * width + TREE_DIGEST_BYTES);
  for (let i = 0; i < count; i++) write(i, room, i * width);
  return room.subarray(0, count * width);
}
