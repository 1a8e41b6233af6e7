import { SEGMENTS } from '../../core/hash-tree.js';
import { expiryTombstoneOf, isExpired } from '../../core/records/expiry.js';
import { isHidden } from '../../core/records/horizon.js';
import { hasExpiry, hasIntent, isIntact, isTombstone } from '../../core/records/record.js';
import type { ApplyCall } from '../../io/messages/peer.js';
import { StoreError } from '../../io/ports/store.js';
import { segmentOfEntry, userKeyOfEntry } from '../store/layout.js';
import { indexedRecords, readScattered } from '../store/segment-index.js';
import type { DropTimes } from '../merkle/drop-times.js';
import type { HiddenRecordsOptions } from './hidden-records.js';

/** About how many keys a step looks at. It then waits until their tombstones are on disk. */
const STEP_KEYS = 256;

export type TombstoneCopy = Pick<ApplyCall, 'key' | 'keyHash' | 'record' | 'horizon'>;

interface Replacement {
  readonly partition: number;
  /** Values that had expired at this wall time are replaced. */
  readonly untilMs: number;
  /** Applies a tombstone to this replica. Resolves to whether the value is gone. Never rejects. */
  readonly apply: (copy: TombstoneCopy) => Promise<boolean>;
  readonly signal: AbortSignal;
}

/** Replaces expired values with expiry tombstones. README.md explains why that is safe. */
export class ExpiredValues {
  /** How many values have been replaced since the start. */
  replaced = 0;

  constructor(private readonly options: Pick<HiddenRecordsOptions, 'table' | 'store' | 'known'>) {}

  /**
   * Reads only the segments in which a value may have expired. A value that cannot be replaced now
   * is found again by the next call. Rejects with a StoreError, or when it is aborted.
   */
  async replace(replacement: Replacement): Promise<void> {
    const { partition, untilMs, signal } = replacement;
    const { trees } = this.options.known;
    const { records, expiring } = trees.counts(partition);
    if (!trees.ready || expiring <= 0 || trees.dropTimes(partition).earliestMs > untilMs) return;
    const times = trees.dropTimes(partition).trackValues();
    const density = Math.max(records, 0) / SEGMENTS;
    const due = times.dueAt(untilMs);
    while (due.length > 0) {
      signal.throwIfAborted();
      const segments = due.splice(0, Math.ceil(STEP_KEYS / (density + 1)));
      await times.renew(segments, async () => {
        const entries = await this.#findCandidates(partition, segments, density);
        await this.#replaceAmong(entries, times, replacement);
      });
    }
  }

  /** The index entries of these segments, except those that memory knows to be no expiring value. */
  async #findCandidates(
    partition: number,
    segments: readonly number[],
    density: number,
  ): Promise<Uint8Array[]> {
    const { store, known } = this.options;
    const candidates: Uint8Array[] = [];
    for await (const entries of readScattered(store, partition, segments, density)) {
      for (const entryKey of entries) {
        const header = known.index.get(userKeyOfEntry(entryKey));
        if (header === undefined || isExpiringValue(header)) candidates.push(entryKey);
      }
    }
    return candidates;
  }

  /** Replaces the expired values among these entries, and notes the times of those that stay. */
  async #replaceAmong(
    entries: readonly Uint8Array[],
    times: DropTimes,
    { partition, untilMs, apply }: Replacement,
  ): Promise<void> {
    const { store, known, table } = this.options;
    // As for every copy, the horizon is taken before the record is read.
    const horizon = table.of(partition).committed;
    const copies: (TombstoneCopy & { readonly segment: number })[] = [];
    for await (const { entryKey, key, keyHash, record } of indexedRecords(store, entries)) {
      if (record instanceof StoreError) throw record;
      if (record === undefined) continue;
      if (!isIntact(keyHash, record)) {
        known.foundCorrupt(key, keyHash);
        continue;
      }
      if (!isExpiringValue(record) || isHidden(record, horizon)) continue;
      const segment = segmentOfEntry(entryKey);
      if (hasIntent(record) || !isExpired(record, untilMs)) times.note(segment, record);
      else copies.push({ segment, key, keyHash, horizon, record: expiryTombstoneOf(key, record) });
    }
    await Promise.all(
      copies.map(async ({ segment, ...copy }) => {
        if (await apply(copy)) this.replaced += 1;
        else times.note(segment, copy.record);
      }),
    );
  }
}

function isExpiringValue(header: Uint8Array): boolean {
  return hasExpiry(header) && !isTombstone(header);
}
