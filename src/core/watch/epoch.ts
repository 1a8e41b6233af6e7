// The storage of a replica's change buffer: the in-memory list of recently changed keys from which
// watches are served. A *position* is an entry's sequence number within its epoch.

import { hashKey, type KeyHash } from '../cluster/key-groups.js';
import { ACCESS_KEY } from '../access/access-record.js';
import { hasPartition, type PartitionSet } from '../cluster/partition-set.js';
import { partitionOf } from '../cluster/placement.js';
import { VERSION_OFFSET } from '../records/record.js';
import { VERSION_BYTES } from '../records/version.js';
import { ComparisonHistory } from './comparison-history.js';

/**
 * An entry consists of the partition (1 byte), the key's length (2), the version (16) and the key.
 */
const LENGTH_OFFSET = 1;
const ENTRY_VERSION_OFFSET = 3;
const KEY_OFFSET = ENTRY_VERSION_OFFSET + VERSION_BYTES;
/**
 * The array of start offsets (`#starts`) has one slot for this many bytes of the ring. Each entry
 * needs a slot, so this also limits the number of entries.
 */
const BYTES_PER_SLOT = 56;

/** Returns the size of the largest ring that fits `bytes` together with its slots. */
export function ringBytesWithin(bytes: number): number {
  return Math.floor(bytes / (BYTES_PER_SLOT + Float64Array.BYTES_PER_ELEMENT)) * BYTES_PER_SLOT;
}

/**
 * An uninterrupted period of a change buffer: the keys that changed on one replica's disk, in
 * order. It is a ring buffer of bytes, so adding an entry allocates nothing and overwrites the
 * oldest entries.
 */
export class Epoch {
  /** The anti-entropy comparisons with other replicas that completed during this epoch. */
  readonly comparisons = new ComparisonHistory();
  readonly #bytes: Buffer;
  /**
   * The start offset of each recent entry, indexed by its position modulo the array's length. Like
   * `#end`, these offsets keep growing when the ring wraps around, and are reduced modulo its size
   * on use.
   */
  readonly #starts: Float64Array;
  /** The offset just after the newest entry. */
  #end = 0;
  /** How many entries the epoch has received. */
  position = 0;
  /**
   * For each partition that the node gained during this epoch, the position from which its entries
   * are complete.
   */
  readonly #gainedAtPosition = new Map<number, number>();

  /** `bytes` is the size of the ring, which must fit the entry of the longest key. */
  constructor(
    readonly id: string,
    bytes: number,
  ) {
    this.#bytes = Buffer.alloc(bytes);
    this.#starts = new Float64Array(Math.ceil(bytes / BYTES_PER_SLOT));
  }

  /**
   * Appends a changed key. `header` is that of the key's record on disk, or undefined if there is
   * none.
   */
  add(key: Uint8Array, keyHash: KeyHash, header: Uint8Array | undefined): void {
    const bytes = this.#bytes;
    const freeBytes = bytes.length - (this.#end % bytes.length);
    // An entry never wraps around. If it does not fit, it starts at the beginning of the ring.
    if (freeBytes < KEY_OFFSET + key.length) this.#end += freeBytes;
    const offset = this.#end % bytes.length;
    this.#starts[this.position++ % this.#starts.length] = this.#end;
    this.#end += KEY_OFFSET + key.length;
    bytes[offset] = partitionOf(keyHash);
    bytes.writeUInt16BE(key.length, offset + LENGTH_OFFSET);
    for (let i = 0; i < VERSION_BYTES; i++) {
      bytes[offset + ENTRY_VERSION_OFFSET + i] = header?.[VERSION_OFFSET + i] ?? 0;
    }
    bytes.set(key, offset + KEY_OFFSET);
  }

  /**
   * Whether the ring still has all entries from this position on. Only such positions may be read.
   */
  hasEntriesFrom(position: number): boolean {
    const behind = this.position - position;
    if (behind <= 0) return behind === 0;
    return (
      behind <= this.#starts.length && this.#end - this.#startOf(position) <= this.#bytes.length
    );
  }

  /**
   * Records that the node starts to serve these partitions. The records that it copied for them
   * have no entries.
   */
  recordGainedPartitions(partitions: readonly number[]): void {
    if (partitions.length === 0) return;
    // Advance the position with a dummy entry, so that watches from before the gain have a lower
    // position than those after it. Any reserved key would do, because watches skip them.
    this.add(ACCESS_KEY, hashKey(ACCESS_KEY, /* keyGroups */ false), undefined);
    for (const partition of partitions) this.#gainedAtPosition.set(partition, this.position);
  }

  /** Whether the node has served all these partitions since the position. */
  hasServedSince(partitions: PartitionSet, position: number): boolean {
    for (const [partition, since] of this.#gainedAtPosition) {
      if (position < since && hasPartition(partitions, partition)) return false;
    }
    return true;
  }

  partitionAt(position: number): number {
    return this.#bytes[this.#offsetOf(position)] as number;
  }

  /** Returns the entry's key as a string with one character for each byte. */
  keyStringAt(position: number): string {
    const offset = this.#offsetOf(position);
    const length = this.#bytes.readUInt16BE(offset + LENGTH_OFFSET);
    return this.#bytes.toString('latin1', offset + KEY_OFFSET, offset + KEY_OFFSET + length);
  }

  /** A copy of the version's bytes. All zero if the key had no record. */
  versionAt(position: number): Uint8Array {
    const offset = this.#offsetOf(position) + ENTRY_VERSION_OFFSET;
    const version = new Uint8Array(VERSION_BYTES);
    for (let i = 0; i < VERSION_BYTES; i++) version[i] = this.#bytes[offset + i] as number;
    return version;
  }

  #startOf(position: number): number {
    return this.#starts[position % this.#starts.length] as number;
  }

  #offsetOf(position: number): number {
    return this.#startOf(position) % this.#bytes.length;
  }
}
