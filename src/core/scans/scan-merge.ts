// Merges the pages that several nodes returned for a range scan into one ordered list. For each
// key, the coordinator learns the newest record and whether the replicas agree on it.

import { hashKey } from '../cluster/key-groups.js';
import { KvError } from '../errors.js';
import { compareKeys } from './key-range.js';
import { partitionOf } from '../cluster/placement.js';
import { compareRecords, isIntact } from '../records/record.js';

/** One node's response for its part of a scan (`ReplicaPage` of `io/messages/peer.ts`). */
export interface MergePage {
  readonly entries: readonly { readonly key: Uint8Array; readonly record: Uint8Array }[];
  /** The last key that the node scanned. Undefined if it reached the end of the range. */
  readonly scannedTo?: Uint8Array;
  /** The keys whose records the node could not read. */
  readonly corrupt: readonly Uint8Array[];
  /** Whether the checksums were already checked in this process. If not, the merge checks them. */
  readonly checked: boolean;
}

export interface MergedKey {
  readonly key: Uint8Array;
  /** The newest record or header found; undefined when no node could read the key. */
  readonly newest: Uint8Array | undefined;
  /** Whether `newest` is the full record rather than only its header. */
  readonly isFullRecord: boolean;
  /** Whether all nodes that serve the key hold `newest`. If not, the key needs a read repair. */
  readonly agreed: boolean;
  /** Whether a node holds the key but cannot read it, or sent a record whose checksum fails. */
  readonly corrupt: boolean;
}

export interface MergedRange {
  /** In the order of the scan. */
  readonly keys: readonly MergedKey[];
  /**
   * The last key that every node has passed, inclusive. `keys` has nothing beyond it. Undefined:
   * the scan reached the end of the range.
   */
  readonly scannedTo: Uint8Array | undefined;
}

/**
 * Merges the pages of a scan.
 *
 * The result ends where the shortest page ends. If n1 has scanned to "m" and n2 to "t", it is
 * unknown whether n1 holds "p", so only the keys up to "m" are merged.
 *
 * `assigned[p]` lists the indexes of the pages that cover partition p. The first of those pages has
 * full records, and the others only headers. If `hasFullRecords` is false, all pages have only
 * headers.
 */
export function mergePages(
  pages: readonly MergePage[],
  assigned: readonly (readonly number[])[],
  reverse: boolean,
  hasFullRecords: boolean,
  keyGroups: boolean,
): MergedRange {
  const sign = reverse ? -1 : 1;
  const order = (a: Uint8Array, b: Uint8Array): number => sign * compareKeys(a, b);
  const scannedTo = findMergeEnd(pages, reverse);
  const cursors = pages.flatMap((page, pageIndex) => createCursors(page, pageIndex, order));
  const keys: MergedKey[] = [];
  let previousKey: Uint8Array | undefined;

  // Each round merges one key. `findNextKey` sets `matchedRound` to `round` on the cursors
  // that are at that key.
  for (let round = 1; ; round++) {
    const key = findNextKey(cursors, order, round);
    if (key === undefined || (scannedTo !== undefined && order(key, scannedTo) > 0)) break;
    // The next page begins after the last key of this page, so a key out of order would make the
    // scan skip keys. A damaged disk can return such a key, so this is an error and not an
    // assertion.
    if (previousKey !== undefined && order(key, previousKey) <= 0)
      throw new KvError('INTERNAL', 'a node returned the keys of a scan out of order');
    previousKey = key;

    const keyHash = hashKey(key, keyGroups);
    const assignedPages = assigned[partitionOf(keyHash)] ?? NO_PAGES;
    let newest: Uint8Array | undefined;
    let isFullRecord = false;
    // The number of nodes that hold `newest`.
    let holders = 0;
    let corrupt = false;
    for (const cursor of cursors) {
      if (cursor.matchedRound !== round) continue;
      // Every cursor at this key advances, even if its node was not assigned the key's partition.
      const record = cursor.entries[cursor.index++]?.record;
      if (!assignedPages.includes(cursor.pageIndex)) continue;
      const isFullCopy = hasFullRecords && cursor.pageIndex === assignedPages[0];
      if (record === undefined || (isFullCopy && !cursor.checked && !isIntact(keyHash, record))) {
        corrupt = true;
        continue;
      }
      const comparison = newest === undefined ? 1 : compareRecords(record, newest);
      if (comparison > 0) {
        newest = record;
        isFullRecord = isFullCopy;
        holders = 1;
      } else if (comparison === 0) {
        holders++;
        // Of two equal versions, keep the one that has the value.
        if (isFullCopy) {
          newest = record;
          isFullRecord = true;
        }
      }
    }
    // Only nodes that are not assigned to the key's partition returned it.
    if (newest === undefined && !corrupt) continue;
    const agreed = holders === assignedPages.length && !corrupt;
    keys.push({ key, newest, isFullRecord, agreed, corrupt });
  }
  return { keys, scannedTo };
}

/** Returns the earliest key at which a node stopped. Undefined if all reached the end of the range. */
export function findMergeEnd(
  pages: readonly Pick<MergePage, 'scannedTo'>[],
  reverse: boolean,
): Uint8Array | undefined {
  const ends = pages.flatMap((page) => page.scannedTo ?? []).sort(compareKeys);
  return ends.at(reverse ? -1 : 0);
}

/** A position in the entries of a page, or in its keys that could not be read. */
interface Cursor {
  readonly pageIndex: number;
  readonly checked: boolean;
  readonly entries: readonly {
    readonly key: Uint8Array;
    readonly record: Uint8Array | undefined;
  }[];
  index: number;
  /** Equals the current round of the merge if this cursor is at that round's key. */
  matchedRound: number;
}

function createCursors(
  { entries, corrupt, checked }: MergePage,
  pageIndex: number,
  order: (a: Uint8Array, b: Uint8Array) => number,
): Cursor[] {
  const recordCursor: Cursor = { pageIndex, checked, entries, index: 0, matchedRound: 0 };
  if (corrupt.length === 0) return [recordCursor];
  const corruptEntries = [...corrupt].sort(order).map((key) => ({ key, record: undefined }));
  return [recordCursor, { ...recordCursor, entries: corruptEntries }];
}

/**
 * Returns the next key in scan order among all cursors, and sets `matchedRound` on the cursors that
 * are at it.
 */
function findNextKey(
  cursors: readonly Cursor[],
  order: (a: Uint8Array, b: Uint8Array) => number,
  round: number,
): Uint8Array | undefined {
  let first: Uint8Array | undefined;
  for (let i = 0; i < cursors.length; i++) {
    const cursor = cursors[i] as Cursor;
    const key = cursor.entries[cursor.index]?.key;
    if (key === undefined) continue;
    const comparison = first === undefined ? -1 : order(key, first);
    if (comparison > 0) continue;
    if (comparison < 0) {
      first = key;
      // The cursors that matched so far are at a later key, so reset them.
      for (let earlier = 0; earlier < i; earlier++) (cursors[earlier] as Cursor).matchedRound = 0;
    }
    cursor.matchedRound = round;
  }
  return first;
}

const NO_PAGES: readonly number[] = [];
