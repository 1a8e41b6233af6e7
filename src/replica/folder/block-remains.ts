// Determines which entries of a corrupt LevelDB block are still usable, from the checksums that
// Quorate stores in its own values. lost-entries.ts uses this at startup to limit the loss to as
// few keys as possible.

import { hashKey } from '../../core/cluster/key-groups.js';
import { hash32 } from '../../core/records/hash.js';
import { isIntact } from '../../core/records/record.js';
import { compareKeys, keyAfter } from '../../core/scans/key-range.js';
import type { LostBlock, StoreEntry, StoreRange } from '../../io/ports/store.js';
import * as layout from '../store/layout.js';
import { isPlaceholder } from '../store/lost-record.js';
import { unseal } from '../store/meta.js';

/** What the checksums of individual entries prove about a corrupt block. */
export interface BlockRemains {
  /** The entries that are intact, and are the newest of their key in the block. */
  readonly proven: StoreEntry[];
  /** The ranges in which the block may have had other keys. */
  readonly gaps: StoreRange[];
}

/**
 * Splits the block's key range [gte, lt) into proven entries and gaps. `runs` are sequences of
 * adjacent entries as parsed from the block, and may contain garbage.
 *
 * A block is sorted by key, and the newest entry of a key comes first. So if two adjacent entries
 * are intact, the block has no key between them, and the second one is the newest of its key.
 *
 * For example, take a block that begins with the entries a, b, (garbage), d, e. Then a, b and e are
 * proven. Entry d is not, because the garbage may have been a newer entry of d. One gap extends
 * from just after b through d, and another from just after e to `lt`.
 */
export function examineBlock({ gte, lt, runs }: LostBlock): BlockRemains {
  // A span is a range in which the block provably had only one key, that of `entry`. The range
  // begins at `from`, and ends with that key. An entry is a pair of key and value.
  const spans: { from: Uint8Array; entry: StoreEntry }[] = [];
  for (const { startsBlock, entries } of runs) {
    // Where the next span would begin. Undefined after garbage, which may hide any key.
    let from = startsBlock ? gte : undefined;
    for (const entry of entries) {
      const isValid = rangeContains({ gte, lt }, entry[0]) && passesChecksum(entry);
      if (isValid && from && compareKeys(from, entry[0]) <= 0) spans.push({ from, entry });
      from = isValid ? keyAfter(entry[0]) : undefined;
    }
  }
  const remains: BlockRemains = { proven: [], gaps: [] };
  // Walk through the spans in key order. Whatever they leave uncovered is a gap.
  let coveredUntil = gte;
  for (const { from, entry } of spans.sort((a, b) => compareKeys(a.from, b.from))) {
    // The runs may overlap, so skip a span that is covered already.
    if (compareKeys(from, coveredUntil) < 0) continue;
    if (compareKeys(coveredUntil, from) < 0) remains.gaps.push({ gte: coveredUntil, lt: from });
    remains.proven.push(entry);
    coveredUntil = keyAfter(entry[0]);
  }
  if (compareKeys(coveredUntil, lt) < 0) remains.gaps.push({ gte: coveredUntil, lt });
  return remains;
}

/**
 * Returns whether a node could have written this entry. Deletions (empty values) and hints have no
 * checksum, so they always pass. A record may also be the placeholder for one that was lost
 * earlier.
 */
export function isPlausibleEntry(entry: StoreEntry): boolean {
  const [key, value] = entry;
  // An entry of the segment index, which lists the keys in each Merkle tree leaf, has no checksum.
  // But its prefix is derived from the hash of its user key, and can be recomputed.
  if (rangeContains(layout.ALL_SEGMENT_ENTRIES, key))
    return isIndexedAs(key, /* keyGroups */ false) || isIndexedAs(key, /* keyGroups */ true);
  if (value.length === 0 || rangeContains(layout.ALL_HINTS, key)) return true;
  return passesChecksum(entry) || (rangeContains(layout.ALL_RECORDS, key) && isPlaceholder(value));
}

/** Records and stages contain their own checksum. Any other value is prefixed with a checksum. */
function passesChecksum([key, value]: StoreEntry): boolean {
  return rangeContains(layout.ALL_RECORDS, key) || rangeContains(layout.ALL_STAGES, key)
    ? isIntact(hash32(layout.userKeyOf(key)), value)
    : unseal(key, value) !== undefined;
}

export function toSegmentEntryKey(userKey: Uint8Array, keyGroups: boolean): Buffer {
  return layout.segmentEntryKey(hashKey(userKey, keyGroups), userKey);
}

/** Whether a cluster with this `keyGroups` setting would write this segment index entry. */
export function isIndexedAs(entryKey: Uint8Array, keyGroups: boolean): boolean {
  return toSegmentEntryKey(layout.userKeyOfEntry(entryKey), keyGroups).equals(entryKey);
}

export function rangeContains({ gte, lt }: StoreRange, key: Uint8Array): boolean {
  return compareKeys(gte, key) <= 0 && compareKeys(key, lt) < 0;
}
