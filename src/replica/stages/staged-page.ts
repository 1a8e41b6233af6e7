// A scan must show a committed transaction even if its stage has not been released yet. This file
// merges the records of such stages into a page that was read from the store.

import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { compareRecords, extendedHeaderOf } from '../../core/records/record.js';
import { compareKeys } from '../../core/scans/key-range.js';
import type { ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';
import type { StagedKey } from './stage.js';

type Entry = ReplicaPage['entries'][number];

/**
 * Whether a scan that has got as far as `scannedTo` has reached `key`, which must be in the scan's
 * range. An undefined `scannedTo` means that the scan has finished.
 */
export function hasPassed(
  { reverse }: ReplicaScan,
  scannedTo: Uint8Array | undefined,
  key: Uint8Array,
): boolean {
  return scannedTo === undefined || compareKeys(key, scannedTo) * (reverse ? -1 : 1) <= 0;
}

/**
 * Returns the page as it would be after the release of `writes`, which must be committed and in the
 * scan's range. The page is cut short if it would exceed the scan's limits, but keeps at least one
 * entry. `page` must list its entries, and not be just a hash of them.
 */
export function withStagedWrites(
  page: ReplicaPage,
  request: ReplicaScan,
  writes: readonly StagedKey[],
): ReplicaPage {
  const staged = writes
    .filter(({ key }) => hasPassed(request, page.scannedTo, key))
    .map(({ key, keyHash, record }) => ({
      key,
      // `whole` is the set of partitions for which the scan wants values, and not only headers.
      record: hasPartition(request.whole, partitionOf(keyHash)) ? record : extendedHeaderOf(record),
    }));
  const direction = request.reverse ? -1 : 1;
  // In scan order. Among the records of one key, the newest comes first, and only that one is kept.
  const sorted = [...page.entries, ...staged].sort(
    (a, b) => direction * compareKeys(a.key, b.key) || compareRecords(b.record, a.record),
  );
  const entries: Entry[] = [];
  let bytes = 0;
  for (const entry of sorted) {
    const last = entries.at(-1)?.key;
    if (last !== undefined && compareKeys(last, entry.key) === 0) continue;
    bytes += entry.key.length + entry.record.length;
    if (last !== undefined && (entries.length === request.limit || bytes > request.maxBytes)) {
      // The page is full, and now ends at `last`. Its list of damaged keys must end there too.
      const corrupt = page.corrupt.filter((key) => hasPassed(request, last, key));
      return { kind: 'page', entries, corrupt, scannedTo: last };
    }
    entries.push(entry);
  }
  return { ...page, entries };
}
