// Frees the space of expired values while tombstone garbage collection (GC) is blocked. GC drops a
// partition's tombstones and expired values up to its horizon, which cannot advance while any
// replica is down.
//
// Meanwhile, each replica replaces its expired values with *expiry tombstones*: the same record and
// version, without the value. maintenance/tombstones/expiry-pass.ts schedules this, and README.md
// explains why it is safe.

import { SEGMENTS } from '../../core/hash-tree.js';
import { buildExpiryTombstone, isExpired } from '../../core/records/expiry.js';
import { isHidden } from '../../core/records/horizon.js';
import { hasExpiry, hasIntent, isIntact, isTombstone } from '../../core/records/record.js';
import type { ApplyCall } from '../../io/messages/peer.js';
import { StoreError } from '../../io/ports/store.js';
import { segmentOfEntry, userKeyOfEntry } from '../store/layout.js';
import { readIndexedRecords, readScattered } from '../store/segment-index.js';
import type { DropTimes } from '../merkle/drop-times.js';
import type { HiddenRecordsOptions } from './hidden-records.js';

/** The approximate number of keys per step. Each step waits until its tombstones are on disk. */
const STEP_KEYS = 256;

/**
 * A tombstone, in the form in which records are copied between replicas. `horizon` is the
 * partition's horizon when the record was read.
 */
export type TombstoneCopy = Pick<ApplyCall, 'key' | 'keyHash' | 'record' | 'horizon'>;

interface ExpiryPassOptions {
  readonly partition: number;
  /** Values that had expired at this wall time are replaced. */
  readonly untilMs: number;
  /** Applies a tombstone to this replica. Resolves to whether the value is gone. Never rejects. */
  readonly apply: (copy: TombstoneCopy) => Promise<boolean>;
  readonly signal: AbortSignal;
}

export class ExpiredValues {
  /** How many values have been replaced since the start. */
  replaced = 0;

  constructor(private readonly options: Pick<HiddenRecordsOptions, 'table' | 'store' | 'known'>) {}

  /**
   * Replaces the expired values of one partition. Reads only the segments (Merkle tree leaves) in
   * which a value may have expired. A value that cannot be replaced now is found again by the next
   * call. Rejects with a StoreError, or when it is aborted.
   */
  async replace(pass: ExpiryPassOptions): Promise<void> {
    const { partition, untilMs, signal } = pass;
    // `known` is the replica's in-memory knowledge of its records. Its Merkle trees also count each
    // partition's records, and keep the *drop times*: for each segment, when GC can first drop one
    // of its tombstones or expiring values.
    const { trees, indexLoader } = this.options.known;
    if (indexLoader.isLoading) return;
    const { records, expiring } = trees.counts(partition);
    if (!trees.ready || expiring <= 0 || trees.dropTimes(partition).earliestMs > untilMs) return;
    // For each segment, the earliest time at which one of its values expires. Unlike the drop
    // times, these ignore tombstones. The first call starts tracking them.
    const expiryTimes = trees.dropTimes(partition).getOrCreateExpiringValueTimes();
    const keysPerSegment = Math.max(records, 0) / SEGMENTS;
    const dueSegments = expiryTimes.findDueSegments(untilMs);
    while (dueSegments.length > 0) {
      signal.throwIfAborted();
      // Take enough segments for about STEP_KEYS keys. Adding 1 avoids a division by zero.
      const segments = dueSegments.splice(0, Math.ceil(STEP_KEYS / (keysPerSegment + 1)));
      // `recompute` clears the times of these segments. `#replaceAmong` then sets them again, by
      // calling `track` for each expiring value that remains.
      await expiryTimes.recompute(segments, async () => {
        const entries = await this.#findCandidates(partition, segments, keysPerSegment);
        await this.#replaceAmong(entries, expiryTimes, pass);
      });
    }
  }

  /**
   * Lists the keys of these segments that may hold an expiring value. Each result is an *entry
   * key*, from the on-disk index that lists the keys of each segment.
   */
  async #findCandidates(
    partition: number,
    segments: readonly number[],
    keysPerSegment: number,
  ): Promise<Uint8Array[]> {
    const { store, known } = this.options;
    const candidates: Uint8Array[] = [];
    for await (const entries of readScattered(store, partition, segments, keysPerSegment)) {
      for (const entryKey of entries) {
        // The in-memory key index has the flags of many records, which saves reading them.
        const header = known.index.get(userKeyOfEntry(entryKey));
        if (header === undefined || isExpiringValue(header)) candidates.push(entryKey);
      }
    }
    return candidates;
  }

  /**
   * Replaces the expired values among these entries, and tracks the expiry times of those that
   * remain.
   */
  async #replaceAmong(
    entries: readonly Uint8Array[],
    expiryTimes: DropTimes,
    { partition, untilMs, apply }: ExpiryPassOptions,
  ): Promise<void> {
    const { store, known, table } = this.options;
    // Read the horizon before the records. Otherwise a key could be deleted, and its tombstone
    // dropped, in between. The later horizon would then let the key's old record come back.
    const horizon = table.of(partition).committed;
    const copies: (TombstoneCopy & { readonly segment: number })[] = [];
    for await (const { entryKey, key, keyHash, record } of readIndexedRecords(
      store,
      entries,
      known.keyGroups,
    )) {
      if (record instanceof StoreError) throw record;
      if (record === undefined) continue;
      if (!isIntact(keyHash, record)) {
        known.markCorrupt(key, keyHash);
        continue;
      }
      // A *hidden* record is below the horizon, so ordinary GC removes it.
      if (!isExpiringValue(record) || isHidden(record, horizon)) continue;
      const segment = segmentOfEntry(entryKey);
      // A record with a transaction's provisional write (an intent) is left for a later pass.
      if (hasIntent(record) || !isExpired(record, untilMs)) expiryTimes.track(segment, record);
      else
        copies.push({ segment, key, keyHash, horizon, record: buildExpiryTombstone(key, record) });
    }
    await Promise.all(
      copies.map(async ({ segment, ...copy }) => {
        if (await apply(copy)) this.replaced += 1;
        else expiryTimes.track(segment, copy.record);
      }),
    );
  }
}

function isExpiringValue(header: Uint8Array): boolean {
  return hasExpiry(header) && !isTombstone(header);
}
