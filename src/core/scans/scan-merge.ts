// Merges the pages that several nodes returned for a range scan into one ordered list. For each
// key, the coordinator learns the newest record and whether the replicas agree on it.

import { hash32 } from '../records/hash.js';
import { invariant } from '../invariant.js';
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
  readonly whole: boolean;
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
 * Some nodes get further through the range than others. Beyond the point that the slowest node has
 * reached, a key that it did not return may still exist there. So the result ends at that point.
 *
 * `assigned[p]` lists the indexes of the pages that cover partition p. The first of them has full
 * records, unless `hasFullRecords` is false, in which case all pages have only headers.
 */
export function mergePages(
  pages: readonly MergePage[],
  assigned: readonly (readonly number[])[],
  reverse: boolean,
  wholeRecords: boolean,
): MergedRange {
  const sign = reverse ? -1 : 1;
  const order = (a: Uint8Array, b: Uint8Array): number => sign * compareKeys(a, b);
  const [scannedTo] = pages.flatMap((page) => page.scannedTo ?? []).sort(order);
  const cursors = pages.flatMap((page, place) => cursorsOf(page, place, order));
  const keys: MergedKey[] = [];
  let last: Uint8Array | undefined;

  for (let round = 1; ; round++) {
    const key = firstKey(cursors, order, round);
    if (key === undefined || (scannedTo !== undefined && order(key, scannedTo) > 0)) break;
    // The next page begins after the last key of this one, so a key out of order would hide
    // others.
    invariant(
      last === undefined || order(key, last) > 0,
      'a node returned the keys of a scan out of order',
    );
    last = key;

    const keyHash = hash32(key);
    const answering = assigned[partitionOf(keyHash)] ?? NO_PLACES;
    let newest: Uint8Array | undefined;
    let whole = false;
    let holders = 0;
    let corrupt = false;
    for (const cursor of cursors) {
      if (cursor.lastRound !== round) continue;
      // Every cursor at this key advances, even if its node was not assigned the key's partition.
      const record = cursor.entries[cursor.at++]?.record;
      if (!answering.includes(cursor.place)) continue;
      const isWhole = wholeRecords && cursor.place === answering[0];
      if (record === undefined || (isWhole && !cursor.checked && !isIntact(keyHash, record))) {
        corrupt = true;
        continue;
      }
      const newer = newest === undefined ? 1 : compareRecords(record, newest);
      if (newer > 0) {
        newest = record;
        whole = isWhole;
        holders = 1;
      } else if (newer === 0) {
        holders++;
        if (isWhole) {
          newest = record;
          whole = true;
        }
      }
    }
    if (newest === undefined && !corrupt) continue;
    const agreed = holders === answering.length && !corrupt;
    keys.push({ key, newest, whole, agreed, corrupt });
  }
  return { keys, scannedTo };
}

/** A position in the entries of a page, or in its keys that could not be read. */
interface Cursor {
  readonly place: number;
  readonly checked: boolean;
  readonly entries: readonly {
    readonly key: Uint8Array;
    readonly record: Uint8Array | undefined;
  }[];
  at: number;
  /**
   * The last round of the merge in which this cursor was at the next key. Each round merges one
   * key.
   */
  lastRound: number;
}

function cursorsOf(
  { entries, corrupt, checked }: MergePage,
  place: number,
  order: (a: Uint8Array, b: Uint8Array) => number,
): Cursor[] {
  const ofRecords: Cursor = { place, checked, entries, at: 0, lastRound: 0 };
  if (corrupt.length === 0) return [ofRecords];
  const unread = [...corrupt].sort(order).map((key) => ({ key, record: undefined }));
  return [ofRecords, { ...ofRecords, entries: unread }];
}

/**
 * Returns the next key in scan order among all cursors, and sets `lastRound` on the cursors that
 * are at it.
 */
function firstKey(
  cursors: readonly Cursor[],
  order: (a: Uint8Array, b: Uint8Array) => number,
  round: number,
): Uint8Array | undefined {
  let first: Uint8Array | undefined;
  for (let i = 0; i < cursors.length; i++) {
    const cursor = cursors[i] as Cursor;
    const key = cursor.entries[cursor.at]?.key;
    if (key === undefined) continue;
    const before = first === undefined ? -1 : order(key, first);
    if (before > 0) continue;
    if (before < 0) {
      first = key;
      for (let earlier = 0; earlier < i; earlier++) (cursors[earlier] as Cursor).lastRound = 0;
    }
    cursor.lastRound = round;
  }
  return first;
}

const NO_PLACES: readonly number[] = [];
