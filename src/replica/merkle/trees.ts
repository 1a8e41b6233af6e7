// A replica's in-memory Merkle trees for anti-entropy, one per partition, together with each
// partition's record counts. A tree has three levels: the root, the *groups*, and the segments. A
// *drop time* is the time from which tombstone GC may remove a tombstone or an expired value.

import type { KeyHash } from '../../core/cluster/key-groups.js';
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
  listPartitions,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { hasExpiry, isTombstone } from '../../core/records/record.js';
import { MAX_WALL_MS } from '../../core/records/version.js';
import { DropTimes } from './drop-times.js';

// The saved form starts with three 4-byte counts and the earliest drop time, at these offsets.
const RECORDS_AT = 0;
const TOMBSTONES_AT = 4;
const EXPIRING_AT = 8;
const DROP_TIME_AT = 12;
const DROP_TIME_BYTES = 6;
const COUNTS_BYTES = DROP_TIME_AT + DROP_TIME_BYTES;
const SEGMENT_NUMBER_BYTES = 2;
/** Each non-empty segment follows as its number and its digest. */
const SAVED_SEGMENT_BYTES = SEGMENT_NUMBER_BYTES + TREE_DIGEST_BYTES;

/** How many records a partition has, by kind. */
export interface PartitionCounts {
  /** Includes tombstones. */
  readonly records: number;
  readonly tombstones: number;
  /** Records with an expiry that are not tombstones. */
  readonly expiring: number;
}

class Counts implements PartitionCounts {
  records = 0;
  tombstones = 0;
  expiring = 0;
  /** The earliest times at which tombstone GC can drop something from each segment. */
  dropTimes = new DropTimes();

  /** Counts a record. This needs the whole record, not just its header. */
  add(segment: number, record: Uint8Array): void {
    this.#count(record, 1);
    this.dropTimes.track(segment, record);
  }

  /**
   * `before` may be just a header. Its drop time is not removed, because a drop time that is too
   * early only causes an unnecessary search.
   */
  replace(segment: number, before: Uint8Array | undefined, after: Uint8Array | undefined): void {
    if (before !== undefined) this.#count(before, -1);
    if (after !== undefined) this.add(segment, after);
  }

  clearUnusedDropTimes(): void {
    if (this.tombstones === 0 && this.expiring === 0) this.dropTimes.clear();
  }

  #count(record: Uint8Array, delta: 1 | -1): void {
    this.records += delta;
    if (isTombstone(record)) this.tombstones += delta;
    else if (hasExpiry(record)) this.expiring += delta;
  }
}

/**
 * The state of a recount, which recomputes one partition's counts from the disk. It proceeds by
 * segment while writes continue.
 */
export class Recount {
  readonly counts = new Counts();
  /** All segments below this one have been counted. Later changes to them also update `counts`. */
  countedTo = 0;
  /** False once the trees are cleared or another recount starts. This one then has no effect. */
  isValid = true;

  constructor(readonly partition: number) {}
}

/**
 * The trees describe what is on disk: after each sync, the writer of a record calls `replace`.
 * Otherwise, only a check against the disk corrects them (`setSegment` and recounts).
 *
 * After a crash, the trees start empty, and a background scan adds the records of a store snapshot
 * while commits continue. The order does not matter, because digests are combined by XOR: a commit
 * removes the old record and adds the new one, and the scan adds the old one sooner or later. When
 * the scan ends, the trees are `ready`.
 */
export class Trees {
  readonly #trees = Array.from({ length: PARTITIONS }, (): HashTree | undefined => undefined);
  #counts = Array.from({ length: PARTITIONS }, () => new Counts());
  #recount: Recount | undefined;
  #ready = false;

  /** False while the trees are being rebuilt. Their contents are meaningless until then. */
  get ready(): boolean {
    return this.#ready;
  }

  get sizeBytes(): number {
    return this.#trees.reduce((sum, tree) => sum + (tree?.sizeBytes ?? 0), 0);
  }

  /** Marks the trees as ready, once all records have been added. */
  markReady(): void {
    this.#ready = true;
    for (const counts of this.#counts) counts.clearUnusedDropTimes();
  }

  /** Empties the trees. They are not ready until {@link markReady}. */
  clear(): void {
    this.#ready = false;
    this.#trees.fill(undefined);
    this.#counts = Array.from({ length: PARTITIONS }, () => new Counts());
    if (this.#recount) this.#recount.isValid = false;
  }

  /**
   * Records that `after` has replaced `before` on disk. `before` may be a header. Undefined means
   * no record.
   */
  replace(keyHash: KeyHash, before: Uint8Array | undefined, after: Uint8Array | undefined): void {
    const partition = partitionOf(keyHash);
    const tree = (this.#trees[partition] ??= new HashTree());
    const segment = segmentOf(keyHash);
    // `toggle` XORs a record into its segment's digest, which either adds or removes it.
    if (before !== undefined && after !== undefined) tree.replace(segment, before, after);
    else if (before !== undefined) tree.toggle(segment, before);
    else if (after !== undefined) tree.toggle(segment, after);
    const counts = this.#counts[partition] as Counts;
    counts.replace(segment, before, after);
    // While the trees are being rebuilt, counts of zero do not prove that nothing can be dropped.
    if (this.#ready) counts.clearUnusedDropTimes();
    const recount = this.#recount;
    if (recount?.isValid && recount.partition === partition && segment < recount.countedTo) {
      recount.counts.replace(segment, before, after);
    }
  }

  counts(partition: number): PartitionCounts {
    return this.#counts[partition] as Counts;
  }

  /**
   * Returns the partition's drop times. A recount or rebuild replaces the returned object, after
   * which changes to the old one are harmless.
   */
  dropTimes(partition: number): DropTimes {
    return (this.#counts[partition] as Counts).dropTimes;
  }

  /** Returns the number of records other than tombstones in each partition. */
  countKeys(): number[] {
    return this.#counts.map(({ records, tombstones }) => Math.max(records - tombstones, 0));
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

  /** Starts a recount of the partition's records, and invalidates any unfinished one. */
  startRecount(partition: number): Recount {
    if (this.#recount) this.#recount.isValid = false;
    return (this.#recount = new Recount(partition));
  }

  /**
   * Finishes a recount that has covered all segments. If still valid, it replaces the old counts.
   */
  endRecount(recount: Recount): void {
    if (!recount.isValid) return;
    recount.isValid = false;
    recount.counts.clearUnusedDropTimes();
    this.#counts[recount.partition] = recount.counts;
  }

  /** Returns the root digests of these partitions, 8 bytes each, in order. */
  digests(partitions: PartitionSet): Uint8Array {
    const digests = new Uint8Array(countPartitions(partitions) * TREE_DIGEST_BYTES);
    for (const [i, partition] of listPartitions(partitions).entries())
      this.#trees[partition]?.writeRoot(digests, i * TREE_DIGEST_BYTES);
    return digests;
  }

  /** Returns a single digest for all these partitions. */
  combinedDigest(partitions: PartitionSet): Uint8Array {
    return combineDigests(partitions, this.digests(partitions));
  }

  /**
   * Returns the digests of a partition's groups, in order. They are cut to half length unless
   * `wide`.
   */
  groupDigests(partition: number, wide: boolean): Uint8Array {
    const tree = this.#trees[partition];
    return packDigests(GROUPS, wide, (group, out, offset) => tree?.writeGroup(group, out, offset));
  }

  /**
   * Returns the digests of these groups' segments, in order. They are cut to half length unless
   * `wide`.
   */
  segmentDigests(partition: number, groups: Uint8Array, wide: boolean): Uint8Array {
    const tree = this.#trees[partition];
    return packDigests(groups.length * SEGMENTS_PER_GROUP, wide, (i, out, offset) => {
      const group = groups[Math.floor(i / SEGMENTS_PER_GROUP)] as number;
      tree?.writeSegment(group * SEGMENTS_PER_GROUP + (i % SEGMENTS_PER_GROUP), out, offset);
    });
  }

  /** Sets the digest of a segment to that of `disk`, a tree of the records on disk. */
  setSegment(partition: number, segment: number, disk: HashTree): void {
    (this.#trees[partition] ??= new HashTree()).copySegment(segment, disk);
  }

  /** Whether the digest of a segment equals that of `disk`. */
  matchesSegment(partition: number, segment: number, disk: HashTree): boolean {
    return this.#trees[partition]?.equalsSegment(segment, disk) ?? disk.isSegmentEmpty(segment);
  }

  /**
   * Serializes a partition's counts and non-empty segments for {@link load}. Returns undefined if
   * the partition has never held a record.
   */
  save(partition: number): Uint8Array | undefined {
    const tree = this.#trees[partition];
    const counts = this.#counts[partition] as Counts;
    if (tree === undefined) return undefined;
    const saved = Buffer.alloc(COUNTS_BYTES + SEGMENTS * SAVED_SEGMENT_BYTES);
    // A count may be negative: a record that was corrupt when it should have been counted is still
    // subtracted when it is replaced. That must not prevent a clean shutdown. The next periodic
    // check of the disk corrects the count.
    saved.writeUInt32BE(Math.max(counts.records, 0), RECORDS_AT);
    saved.writeUInt32BE(Math.max(counts.tombstones, 0), TOMBSTONES_AT);
    saved.writeUInt32BE(Math.max(counts.expiring, 0), EXPIRING_AT);
    saved.writeUIntBE(
      Math.min(counts.dropTimes.earliestMs, MAX_WALL_MS),
      DROP_TIME_AT,
      DROP_TIME_BYTES,
    );
    let offset = COUNTS_BYTES;
    for (let segment = 0; segment < SEGMENTS; segment++) {
      if (tree.isSegmentEmpty(segment)) continue;
      saved.writeUInt16BE(segment, offset);
      tree.writeSegment(segment, saved, offset + SEGMENT_NUMBER_BYTES);
      offset += SAVED_SEGMENT_BYTES;
    }
    return saved.subarray(0, offset);
  }

  /** Restores an empty partition from what {@link save} returned. */
  load(partition: number, saved: Buffer): void {
    const counts = this.#counts[partition] as Counts;
    counts.records = saved.readUInt32BE(RECORDS_AT);
    counts.tombstones = saved.readUInt32BE(TOMBSTONES_AT);
    counts.expiring = saved.readUInt32BE(EXPIRING_AT);
    counts.dropTimes = new DropTimes(saved.readUIntBE(DROP_TIME_AT, DROP_TIME_BYTES));
    const tree = new HashTree();
    this.#trees[partition] = tree;
    for (let offset = COUNTS_BYTES; offset < saved.length; offset += SAVED_SEGMENT_BYTES) {
      tree.readSegment(saved.readUInt16BE(offset), saved, offset + SEGMENT_NUMBER_BYTES);
    }
  }
}

/**
 * Concatenates `count` digests. `write` writes full ones; unless `wide`, only their first halves
 * are kept.
 */
function packDigests(
  count: number,
  wide: boolean,
  write: (index: number, out: Uint8Array, offset: number) => void,
): Uint8Array {
  const width = digestBytes(wide);
  // Each narrow digest overwrites the second half of the previous one. The last one needs extra
  // space for its own second half.
  const buffer = new Uint8Array(count * width + TREE_DIGEST_BYTES);
  for (let i = 0; i < count; i++) write(i, buffer, i * width);
  return buffer.subarray(0, count * width);
}
