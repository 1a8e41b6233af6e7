import { bufferOf } from '../../core/bytes.js';
import { hash32 } from '../../core/records/hash.js';
import { isIntact } from '../../core/records/record.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { firstPageOf, type Store, type StoreEntry, type StoreRange } from '../../io/ports/store.js';
import type { GroupCommit } from '../commit/group-commit.js';
import type { KnownRecords } from '../commit/known-records.js';
import { ALL_RECORDS, userKeyOf } from './layout.js';

const RECORDS_AT_ONCE = 256;
const MAX_KEYS = 100;

export interface DiskCheck {
  readonly records: number;
  /** How many records a lookup and a scan read differently. */
  readonly misread: number;
  /** The keys of the first misread records. */
  readonly misreadKeys: readonly Uint8Array[];
}

/**
 * Checks the files of the store. Then reads every record twice, by a scan and by its key. Hash trees and caches cannot
 * show that these two disagree. Damaged records are noted, and repaired as usual. Rejects with a
 * StoreError or a KvError, or when it is aborted.
 */
export async function checkDisk(
  { store, commit, known }: { store: Store; commit: GroupCommit; known: KnownRecords },
  signal: AbortSignal,
  onProgress: (soFar: DiskCheck) => void,
): Promise<DiskCheck> {
  const scan = (range: StoreRange) => firstPageOf(store.cursor(range), RECORDS_AT_ONCE);
  const found = { records: 0, misread: 0, misreadKeys: [] as Uint8Array[] };

  /** A write may have come between the two reads, so both are repeated while writes wait. */
  const checkAgain = (storeKey: Uint8Array): Promise<void> =>
    commit.alone(async () => {
      const [entry] = await scan({ gte: storeKey, lt: keyAfter(storeKey) });
      const key = userKeyOf(storeKey);
      if (!isSame(entry?.[1], await store.get(storeKey))) {
        if (++found.misread <= MAX_KEYS) found.misreadKeys.push(key);
      } else if (entry !== undefined && !isIntact(hash32(key), entry[1])) {
        known.foundCorrupt(key, hash32(key));
      }
      return undefined;
    });

  await store.checkFiles?.();
  for (let gte: Uint8Array = ALL_RECORDS.gte; ;) {
    signal.throwIfAborted();
    const entries = await scan({ ...ALL_RECORDS, gte });
    if (entries.length === 0) return found;
    const records = await store.getMany(entries.map(([storeKey]) => storeKey));
    for (const [at, [storeKey, record]] of entries.entries()) {
      const isSound = isSame(record, records[at]) && isIntact(hash32(userKeyOf(storeKey)), record);
      if (!isSound) await checkAgain(storeKey);
    }
    gte = keyAfter((entries.at(-1) as StoreEntry)[0]);
    found.records += entries.length;
    onProgress(found);
  }
}

function isSame(a: Uint8Array | undefined, b: Uint8Array | undefined): boolean {
  return a === undefined || b === undefined ? a === b : bufferOf(a).equals(b);
}
