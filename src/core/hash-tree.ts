// The Merkle trees that replicas compare during anti-entropy to find the keys on which they differ.

import { writeHash64 } from './records/hash.js';
import { hasPartition, type PartitionSet } from './cluster/partition-set.js';
import { PARTITIONS } from './cluster/placement.js';
import { DIGEST_BYTES } from './records/record.js';
import { readI32, writeU32 } from './records/version.js';

/** The number of leaves in a tree. A leaf is called a segment, and covers a range of key hashes. */
export const SEGMENTS = 2_048;
/** The number of inner nodes between the leaves and the root. */
export const GROUPS = 128;
export const SEGMENTS_PER_GROUP = SEGMENTS / GROUPS;
/** The size of a digest on the wire. */
export const TREE_DIGEST_BYTES = DIGEST_BYTES;
/** Half of a digest, which is enough for a first comparison. */
const NARROW_DIGEST_BYTES = 4;

/** Returns the size of a digest on the wire: the full size if `wide`, and otherwise half. */
export function digestBytes(wide: boolean): number {
  return wide ? TREE_DIGEST_BYTES : NARROW_DIGEST_BYTES;
}

/**
 * Returns the segment of a key: bits 13 to 23 of its hash, just below the eight bits that select
 * the partition. The key's `hash32` and `hashKey` agree in those bits, so either may be passed.
 */
export function segmentOf(keyHash: number): number {
  return (keyHash >>> 13) & (SEGMENTS - 1);
}

// The node indexes at which the groups and the segments start. The root is node 0.
const FIRST_GROUP = 1;
const FIRST_SEGMENT = FIRST_GROUP + GROUPS;

/**
 * The hash tree of one partition (Merkle 1987), with three levels of fixed size: the root, groups,
 * and segments.
 *
 * The digest of a segment is the XOR of the digests of its records. Each level above is the XOR of
 * the level below. So adding or removing a record takes constant time, the order does not matter,
 * and an empty tree is all zeros. A change updates only its segment and the root, because every
 * comparison begins with the root. The groups are computed when they are asked for.
 *
 * An attacker who can choose digests could make XOR hide a difference. Here the nodes trust each
 * other, and each record is in one segment at most once.
 */
export class HashTree {
  /** Two 32-bit words for each digest: first the root, then the groups, then the segments. */
  readonly #words = new Uint32Array(2 * (FIRST_SEGMENT + SEGMENTS));
  /** Whether segments have changed since the groups were computed. */
  #areGroupsStale = false;

  get sizeBytes(): number {
    return this.#words.byteLength;
  }

  /**
   * Adds or removes a record, which is the same operation with XOR. Only the digest in the first 8
   * bytes is read, so a header is enough.
   */
  toggle(segment: number, record: Uint8Array): void {
    this.#toggle(segment, readI32(record, 0), readI32(record, 4));
  }

  /** Replaces a record with another in the same segment. Takes records or headers. */
  replace(segment: number, oldRecord: Uint8Array, newRecord: Uint8Array): void {
    this.#toggle(
      segment,
      readI32(oldRecord, 0) ^ readI32(newRecord, 0),
      readI32(oldRecord, 4) ^ readI32(newRecord, 4),
    );
  }

  /** Loads the digest of a segment into this tree, from `offset` in `digests`. */
  readSegment(segment: number, digests: Uint8Array, offset: number): void {
    this.#setSegment(segment, readI32(digests, offset), readI32(digests, offset + 4));
  }

  /** Sets the digest of a segment to that of another tree. */
  copySegment(segment: number, from: HashTree): void {
    const word = 2 * (FIRST_SEGMENT + segment);
    this.#setSegment(segment, from.#words[word] as number, from.#words[word + 1] as number);
  }

  equalsSegment(segment: number, other: HashTree): boolean {
    const word = 2 * (FIRST_SEGMENT + segment);
    return (
      this.#words[word] === other.#words[word] && this.#words[word + 1] === other.#words[word + 1]
    );
  }

  isSegmentEmpty(segment: number): boolean {
    const word = 2 * (FIRST_SEGMENT + segment);
    return this.#words[word] === 0 && this.#words[word + 1] === 0;
  }

  /** Writes the root's digest to `out`. The next two methods do so for a group and a segment. */
  writeRoot(out: Uint8Array, offset: number): void {
    this.#write(0, out, offset);
  }

  writeGroup(group: number, out: Uint8Array, offset: number): void {
    this.#computeGroups();
    this.#write(FIRST_GROUP + group, out, offset);
  }

  writeSegment(segment: number, out: Uint8Array, offset: number): void {
    this.#write(FIRST_SEGMENT + segment, out, offset);
  }

  #setSegment(segment: number, hi: number, lo: number): void {
    const word = 2 * (FIRST_SEGMENT + segment);
    const words = this.#words;
    this.#toggle(segment, hi ^ (words[word] as number), lo ^ (words[word + 1] as number));
  }

  #toggle(segment: number, hi: number, lo: number): void {
    this.#toggleOne(0, hi, lo);
    this.#toggleOne(FIRST_SEGMENT + segment, hi, lo);
    this.#areGroupsStale = true;
  }

  #toggleOne(node: number, hi: number, lo: number): void {
    const words = this.#words;
    const word = 2 * node;
    words[word] = (words[word] as number) ^ hi;
    words[word + 1] = (words[word + 1] as number) ^ lo;
  }

  #computeGroups(): void {
    if (!this.#areGroupsStale) return;
    this.#areGroupsStale = false;
    const words = this.#words;
    words.fill(0, 2 * FIRST_GROUP, 2 * FIRST_SEGMENT);
    for (let segment = 0; segment < SEGMENTS; segment++) {
      const word = 2 * (FIRST_SEGMENT + segment);
      const group = FIRST_GROUP + Math.floor(segment / SEGMENTS_PER_GROUP);
      this.#toggleOne(group, words[word] as number, words[word + 1] as number);
    }
  }

  #write(node: number, out: Uint8Array, offset: number): void {
    writeU32(out, offset, this.#words[2 * node] as number);
    writeU32(out, offset + 4, this.#words[2 * node + 1] as number);
  }
}

/**
 * Combines the digests of a set of partitions, given in order, into one. Each partition's number is
 * hashed as well. Otherwise, two partitions with swapped contents would go unnoticed.
 */
export function combineDigests(partitions: PartitionSet, digests: Uint8Array): Uint8Array {
  const numbered = new Uint8Array((1 + TREE_DIGEST_BYTES) * (digests.length / TREE_DIGEST_BYTES));
  let to = 0;
  let from = 0;
  for (let partition = 0; partition < PARTITIONS; partition++) {
    if (!hasPartition(partitions, partition)) continue;
    numbered[to++] = partition;
    for (let i = 0; i < TREE_DIGEST_BYTES; i++) numbered[to++] = digests[from++] as number;
  }
  const combined = new Uint8Array(TREE_DIGEST_BYTES);
  writeHash64(numbered, /* from */ 0, /* seed */ 0, combined, /* offset */ 0);
  return combined;
}
