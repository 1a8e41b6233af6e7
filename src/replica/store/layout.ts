import { Buffer } from 'node:buffer';
import type { KeyHash } from '../../core/cluster/key-groups.js';
import { segmentOf } from '../../core/hash-tree.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { readU16, writeU16 } from '../../core/records/version.js';

/**
 * The layout of a replica's LevelDB keys, with the functions that build and parse them. The first
 * byte of a key identifies its *family*, so that an iterator can read one family and nothing else.
 *
 * ```
 *     family    rest of the key (bytes)            value
 * 01  meta      name in ASCII                      metadata with a checksum (meta.ts)
 * 02  record    user key                           record (core/records/record.ts)
 * 03  promises  entry number (6)                   one commit's Paxos promises, checksum
 * 04  hint      length of node id, id, user key    PRESENT: that node has missed this key
 * 05  segment   partition, segment (2), user key   PRESENT: the key is in this segment
 * 06  horizon   partition                          tombstone GC horizons, checksum
 * 07  (none)    nothing                            checksum: see SENTINEL_KEY
 * 07  stage     key of the decision                stage (core/transactions/stages/stage-body.ts)
 * ```
 *
 * Records are sorted by user key across all partitions, so a scan needs only one iterator. The
 * segment family is the *segment index*, which lists the keys in each Merkle tree leaf (segment).
 */
const META = 0x01;
const RECORD = 0x02;
const PROMISES = 0x03;
const HINT = 0x04;
const SEGMENT = 0x05;
const HORIZON = 0x06;
const STAGE = 0x07;
/** The size of a promise entry's number. */
const NUMBER_BYTES = 6;
const AFTER_RECORDS = Uint8Array.of(RECORD + 1);

/** Offset of the user key in the store key of a record. */
const USER_KEY_AT = 1;
/** Offsets in an entry of the segment index. */
const ENTRY_PARTITION_AT = 1;
const ENTRY_SEGMENT_AT = 2;
const ENTRY_USER_KEY_AT = 4;
/** Offset of the node id in the key of a hint. The byte before it is the id's length. */
const HINT_TARGET_AT = 2;

/**
 * The value of an entry whose key holds all the information. It is never read, and may be empty on
 * disk.
 */
export const PRESENT = Uint8Array.of(0);

export const WHOLE_STORE = { gte: Uint8Array.of(0), lt: Uint8Array.of(0xff, 0xff) };

export const ALL_RECORDS = { gte: Uint8Array.of(RECORD), lt: AFTER_RECORDS };

export const ALL_SEGMENT_ENTRIES = { gte: Uint8Array.of(SEGMENT), lt: Uint8Array.of(SEGMENT + 1) };

export const ALL_HINTS = { gte: Uint8Array.of(HINT), lt: Uint8Array.of(HINT + 1) };

export const ALL_PROMISES = { gte: Uint8Array.of(PROMISES), lt: Uint8Array.of(PROMISES + 1) };

/**
 * Builds the key of a promise entry. Entries are numbered in the order in which they are written.
 */
export function promisesKey(number: number): Buffer {
  const key = Buffer.allocUnsafe(1 + NUMBER_BYTES);
  key[0] = PROMISES;
  key.writeUIntBE(number, 1, NUMBER_BYTES);
  return key;
}

export function parsePromisesKey(storeKey: Uint8Array): number {
  return Buffer.from(storeKey).readUIntBE(1, NUMBER_BYTES);
}

export function recordKey(userKey: Uint8Array): Buffer {
  const key = Buffer.allocUnsafe(USER_KEY_AT + userKey.length);
  key[0] = RECORD;
  key.set(userKey, USER_KEY_AT);
  return key;
}

/**
 * The range begins after the family's bare prefix byte. That key is the sentinel, and LevelDB may
 * also use it as the upper bound of a block that has no stages.
 */
export const ALL_STAGES = { gte: Uint8Array.of(STAGE, 0), lt: Uint8Array.of(STAGE + 1) };

/**
 * A permanent entry between the stages and all other families. An iterator steps over deleted keys
 * until it finds a live key, even beyond its range. Nearly all stages have been deleted, so without
 * the sentinel, a scan of an earlier family could step over all of them.
 */
export const SENTINEL_KEY = Uint8Array.of(STAGE);

/**
 * The upper bound for a point-in-time view (`Store.view`) of the records. To detect read errors,
 * each read of a view seeks to this bound, and steps over deleted keys up to the next live key.
 * Here that takes one step, because horizons and the sentinel are never deleted.
 */
export const VIEW_END = Uint8Array.of(HORIZON);

/** Builds the key of a stage. It has the form of a record's key, in another family. */
export function stageKey(decisionKey: Uint8Array): Buffer {
  const key = recordKey(decisionKey);
  key[0] = STAGE;
  return key;
}

export function isRecordKey(storeKey: Uint8Array): boolean {
  return storeKey[0] === RECORD;
}

/** The user key, as a view of the store key of a record or a stage. */
export function userKeyOf(storeKey: Uint8Array): Uint8Array {
  return storeKey.subarray(USER_KEY_AT);
}

/** Builds the store range for user keys from `gte` to `lt` (exclusive; empty means unbounded). */
export function recordRange(gte: Uint8Array, lt: Uint8Array): { gte: Uint8Array; lt: Uint8Array } {
  return { gte: recordKey(gte), lt: lt.length === 0 ? AFTER_RECORDS : recordKey(lt) };
}

/** Builds the key of a hint. `target` is the id of the node that missed the write, in ASCII. */
export function hintKey(target: Uint8Array, userKey: Uint8Array): Buffer {
  return Buffer.concat([Uint8Array.of(HINT, target.length), target, userKey]);
}

/** Splits a hint's store key into views of its fields. Returns undefined if it is malformed. */
export function parseHintKey(
  storeKey: Uint8Array,
): { readonly target: Uint8Array; readonly userKey: Uint8Array } | undefined {
  const targetLength = storeKey[1] ?? 0;
  const userKeyAt = HINT_TARGET_AT + targetLength;
  if (targetLength === 0 || storeKey.length <= userKeyAt) return undefined;
  return {
    target: storeKey.subarray(HINT_TARGET_AT, userKeyAt),
    userKey: storeKey.subarray(userKeyAt),
  };
}

export function metaKey(name: string): Uint8Array {
  return Buffer.concat([Uint8Array.of(META), Buffer.from(name, 'ascii')]);
}

export const ALL_HORIZONS = { gte: Uint8Array.of(HORIZON), lt: Uint8Array.of(HORIZON + 1) };

export function horizonKey(partition: number): Uint8Array {
  return Uint8Array.of(HORIZON, partition);
}

export function segmentEntryKey(keyHash: KeyHash, userKey: Uint8Array): Buffer {
  const key = Buffer.allocUnsafe(ENTRY_USER_KEY_AT + userKey.length);
  writeSegmentStart(key, partitionOf(keyHash), segmentOf(keyHash));
  key.set(userKey, ENTRY_USER_KEY_AT);
  return key;
}

/** Returns the user key of a segment index entry, as a view. */
export function userKeyOfEntry(entryKey: Uint8Array): Uint8Array {
  return entryKey.subarray(ENTRY_USER_KEY_AT);
}

export function segmentOfEntry(entryKey: Uint8Array): number {
  return readU16(entryKey, ENTRY_SEGMENT_AT);
}

/**
 * Builds the range of a partition's index entries for the segments `from` to `until` (exclusive).
 */
export function segmentEntryRange(
  partition: number,
  from: number,
  until: number,
): { gte: Uint8Array; lt: Uint8Array } {
  const gte = Buffer.allocUnsafe(ENTRY_USER_KEY_AT);
  const lt = Buffer.allocUnsafe(ENTRY_USER_KEY_AT);
  writeSegmentStart(gte, partition, from);
  writeSegmentStart(lt, partition, until);
  return { gte, lt };
}

function writeSegmentStart(out: Uint8Array, partition: number, segment: number): void {
  out[0] = SEGMENT;
  out[ENTRY_PARTITION_AT] = partition;
  writeU16(out, ENTRY_SEGMENT_AT, segment);
}
