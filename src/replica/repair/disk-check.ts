// The full check of a node's disk that `kvctl verify --deep` runs.

import { asBuffer } from '../../core/bytes.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { hash32 } from '../../core/records/hash.js';
import { isIntact } from '../../core/records/record.js';
import { keyAfter } from '../../core/scans/key-range.js';
import {
  readFirstPage,
  type Store,
  type StoreEntry,
  type StoreRange,
} from '../../io/ports/store.js';
import type { GroupCommit } from '../commit/group-commit.js';
import type { KnownRecords } from '../commit/known-records.js';
import { ALL_RECORDS, userKeyOf } from '../store/layout.js';

const RECORDS_PER_READ = 256;
const MAX_REPORTED_KEYS = 100;

export interface DiskCheck {
  /** The number of records checked. */
  readonly records: number;
  /** The number of records for which a point read and a scan disagree. */
  readonly misread: number;
  /** The keys of the first misread records. */
  readonly misreadKeys: readonly Uint8Array[];
}

/**
 * Verifies the store's files, and then reads every record twice: with a scan and with a point read.
 * Merkle trees and caches cannot reveal that these two disagree. Corrupt records are marked, and
 * repaired as usual. Rejects with a StoreError or a KvError, or when it is aborted.
 */
export async function checkDisk(
  { store, commit, known }: { store: Store; commit: GroupCommit; known: KnownRecords },
  signal: AbortSignal,
  onProgress: (progress: DiskCheck) => void,
): Promise<DiskCheck> {
  const scan = (range: StoreRange) => readFirstPage(store.cursor(range), RECORDS_PER_READ);
  const result = { records: 0, misread: 0, misreadKeys: [] as Uint8Array[] };

  /**
   * Repeats both reads with writes paused, since a write between them may explain a mismatch.
   * Counts the key as misread if they still disagree, and marks it for repair if its checksum is
   * wrong.
   */
  const recheckWithWritesPaused = (storeKey: Uint8Array): Promise<void> =>
    commit.runExclusive(async () => {
      const [entry] = await scan({ gte: storeKey, lt: keyAfter(storeKey) });
      const key = userKeyOf(storeKey);
      if (!isSame(entry?.[1], await store.get(storeKey))) {
        result.misread += 1;
        if (result.misread <= MAX_REPORTED_KEYS) result.misreadKeys.push(key);
      } else if (entry !== undefined && !isIntact(hash32(key), entry[1])) {
        known.markCorrupt(key, hashKey(key, known.keyGroups));
      }
      return undefined;
    });

  await store.checkFiles?.();
  let gte: Uint8Array = ALL_RECORDS.gte;
  for (;;) {
    signal.throwIfAborted();
    const entries = await scan({ ...ALL_RECORDS, gte });
    if (entries.length === 0) return result;
    const pointReadRecords = await store.getMany(entries.map(([storeKey]) => storeKey));
    for (const [index, [storeKey, record]] of entries.entries()) {
      const isValid =
        isSame(record, pointReadRecords[index]) && isIntact(hash32(userKeyOf(storeKey)), record);
      if (!isValid) await recheckWithWritesPaused(storeKey);
    }
    gte = keyAfter((entries.at(-1) as StoreEntry)[0]);
    result.records += entries.length;
    onProgress(result);
  }
}

function isSame(a: Uint8Array | undefined, b: Uint8Array | undefined): boolean {
  return a === undefined || b === undefined ? a === b : asBuffer(a).equals(b);
}
