// Several transactions of one connection can share a single commit. `PendingCommit` accumulates
// that commit: the versions that it must check, and the writes that it applies. Keys are identified
// by *names*, which are their bytes as Latin-1 strings.

import { isDeepStrictEqual } from 'node:util';
import { NO_BYTES, toLatin1 } from '../../../core/bytes.js';
import type { RecordFields } from '../../../core/records/record.js';
import { versionBelow, type Version } from '../../../core/records/version.js';
import {
  asPut,
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
  type TransactionItem,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import type { RetryContext } from '../coalescing/retry-context.js';
import type { CommitListener } from '../commit.js';
import { expectVersion } from '../../requests/expect.js';
import type { PatternInsert } from '../inserts.js';
import { changesKey } from '../updates/apply-update.js';
import { toVersionedValue, readRecord, readSnapshot, recordFingerprint } from '../reads.js';

/** A check and write of a key that the callback does not read, such as a saga's lease. */
export interface Guard {
  readonly item: TransactionItem;
  /** Reports the commit's request, so that a renewal of the lease can avoid conflicting with it. */
  readonly onRequest?: CommitListener;
  /** Called if the check fails, before the callback runs again. */
  readonly onFailed: () => void;
}

/** The versions that a transaction reports to its caller. */
export interface ReportedVersions {
  /** The lowest new version among the changed keys, or undefined if none changed. */
  readonly version: Version | undefined;
  /** The version in which it left each key that it read. Undefined if absent before and after. */
  readonly versions: (Version | undefined)[];
}

/** What one run of a callback has read and written. */
export interface CallbackEffects {
  readonly reads: ReadonlyMap<string, ValueWithExpiry | undefined>;
  readonly writes: ReadonlyMap<string, ItemWrite>;
  /** The queue jobs and stream appends. */
  readonly inserts: readonly PatternInsert[];
  /** Committed only if `hasWrites`. Equal guards of several runs count as one key. */
  readonly guard?: Guard | undefined;
  /** The number of keys that `inserts` may use. */
  readonly extraKeyCount: number;
  /** Whether `writes` or `inserts` has an entry. */
  readonly hasWrites: boolean;
  /** Whether all the keys in `writes` must be reported with the same version. */
  readonly needsOneVersion?: boolean | undefined;
  /** Whether the callback must run again even if it would read the same values. */
  mustRerun: boolean;
}

/**
 * A read cache and write buffer. Each callback reads through it, and so sees the writes of the
 * callbacks that were added before it.
 */
export class PendingCommit {
  readonly inserts: PatternInsert[] = [];
  readonly guards: Guard[] = [];
  /** The first record that was read for each key. */
  readonly #records = new Map<string, RecordFields | undefined>();
  /** The keys whose records came from `loadSnapshot`. */
  #snapshotNames: readonly string[] = [];
  /** The keys for which the commit must check that the record in `#records` is still current. */
  readonly #namesToCheck = new Set<string>();
  readonly #writes = new Map<string, ItemWrite>();
  /** The keys that are checked or written. */
  readonly #names = new Set<string>();
  /** The items of `guards`, one for each key. */
  readonly #guardItems = new Map<string, TransactionItem>();
  /** The *writers* are the runs with writes, numbered from 1. This has each key's last writer. */
  readonly #lastWriters = new Map<string, number>();
  #writerCount = 0;
  #extraKeyCount = 0;
  #needsOneVersion = false;

  get hasWrites(): boolean {
    return this.#writerCount > 0;
  }

  /** Returns a key's buffered or cached value, or else fetches it. */
  async read(retry: RetryContext, name: string): Promise<ValueWithExpiry | undefined> {
    if (!this.#hasKey(name)) {
      const record = await readRecord(retry.connection, toKeyBytes(name), retry.nextPlan());
      this.cacheRecord(name, record);
    }
    return this.valueAt(name);
  }

  /** Returns the buffered or cached value of a key that has been read. */
  valueAt(name: string): ValueWithExpiry | undefined {
    const write = this.#writes.get(name);
    return write === undefined ? toVersionedValue(this.#records.get(name)) : asPut(write);
  }

  /**
   * Caches a record. A key's first record is never replaced, because a callback may have seen it.
   */
  cacheRecord(name: string, record: RecordFields | undefined): void {
    if (!this.#records.has(name)) this.#records.set(name, record);
  }

  /** Reads keys at one point in time. Call it before any other read. */
  async loadSnapshot(retry: RetryContext, names: readonly string[]): Promise<void> {
    const records = await readSnapshot(retry, names.map(toKeyBytes));
    names.forEach((name, index) => this.#records.set(name, records[index]));
    this.#snapshotNames = names;
  }

  /** Returns a new commit without writes, whose cache holds the records that a run has read. */
  copyReads({ reads }: CallbackEffects): PendingCommit {
    const copy = new PendingCommit();
    for (const name of reads.keys()) copy.#records.set(name, this.#records.get(name));
    return copy;
  }

  /**
   * Whether all the reads came from the snapshot, and so are consistent without any further check.
   */
  isFromSnapshot({ reads }: CallbackEffects): boolean {
    return !this.hasWrites && [...reads.keys()].every((name) => this.#snapshotNames.includes(name));
  }

  /**
   * Whether a callback would read the same values if it ran now, in which case it need not run
   * again.
   */
  matchesReads({ reads, mustRerun }: CallbackEffects): boolean {
    if (mustRerun) return false;
    return [...reads].every(
      ([name, readValue]) => this.#hasKey(name) && isSameValue(readValue, this.valueAt(name)),
    );
  }

  /**
   * Whether these effects can join the commit, within its size limits. Always true for an empty
   * commit, so that an oversized transaction is not postponed forever.
   */
  canFit(run: CallbackEffects): boolean {
    const { reads, writes, extraKeyCount, needsOneVersion } = run;
    if (this.#names.size === 0 && !this.hasWrites) return true;
    // A commit names each key once.
    const guarded = run.hasWrites ? run.guard?.item : undefined;
    const other = guarded && this.#guardItems.get(toLatin1(guarded.key));
    if (other && !isDeepStrictEqual(other, guarded)) return false;
    let bytes = 0;
    let keptWriteCount = 0;
    for (const [name, write] of this.#writes) {
      if (writes.has(name)) continue;
      bytes += sizeOf(write);
      keptWriteCount++;
    }
    // If one run writes a and b, and a later one only a, the first reports two versions. So where
    // that is forbidden, all writers must write the same keys.
    const writesSameKeys = keptWriteCount === 0 && writes.size === this.#writes.size;
    if ((needsOneVersion || this.#needsOneVersion) && writes.size > 0 && !writesSameKeys)
      return false;
    let keyCount = this.#names.size + this.#guardItems.size + this.#extraKeyCount + extraKeyCount;
    if (guarded && !other) keyCount++;
    for (const name of reads.keys()) if (!this.#names.has(name)) keyCount++;
    for (const [name, write] of writes) {
      bytes += sizeOf(write);
      if (!this.#names.has(name) && !reads.has(name)) keyCount++;
    }
    return keyCount <= MAX_TRANSACTION_KEYS && bytes <= MAX_TRANSACTION_BYTES;
  }

  /**
   * Whether a run's append expects a stream to have a certain length, while this commit already
   * appends to the same stream.
   */
  changesExpectedStreamLength({ inserts }: CallbackEffects): boolean {
    return inserts.some(
      ({ expected, conflictsOn }) =>
        expected !== undefined && this.inserts.some((other) => other.conflictsOn === conflictsOn),
    );
  }

  /** Adds a run's effects. The caller must have checked {@link matchesReads}. */
  add(run: CallbackEffects): void {
    const { reads, writes, inserts, guard } = run;
    // A read of an earlier callback's buffered write does not depend on the stored record, so it
    // needs no check.
    for (const name of reads.keys()) {
      if (!this.#writes.has(name)) this.#namesToCheck.add(name);
      this.#names.add(name);
    }
    if (!run.hasWrites) return;
    this.#writerCount++;
    for (const [name, write] of writes) {
      this.#names.add(name);
      this.#writes.set(name, write);
      this.#lastWriters.set(name, this.#writerCount);
    }
    this.inserts.push(...inserts);
    if (guard) {
      this.guards.push(guard);
      this.#guardItems.set(toLatin1(guard.item.key), guard.item);
    }
    this.#extraKeyCount += run.extraKeyCount;
    this.#needsOneVersion ||= run.needsOneVersion === true;
  }

  /**
   * Call this before a run is added. The returned function takes the commit's version, and computes
   * the run's versions. A write that a later run overwrites gets a lower version, which the key
   * never has, for the reason given in atomic/draft.ts.
   */
  trackVersions({ reads, writes }: CallbackEffects): (committed?: Version) => ReportedVersions {
    const ownNumber = this.#writerCount + 1;
    const keys = Array.from(reads, ([name, before]) => {
      const isChanged = changesKey(writes.get(name), before);
      const writer = isChanged ? ownNumber : this.#lastWriters.get(name);
      return { name, hasVersion: isChanged || before !== undefined, writer };
    });
    return (committed) => {
      let version: Version | undefined;
      const versions = keys.map(({ name, hasVersion, writer }) => {
        if (!hasVersion) return undefined;
        if (writer === undefined) return this.#storedVersion(name);
        // One step down for each later writer, so that the versions are in call order.
        const steps = writer === this.#lastWriters.get(name) ? 0 : this.#writerCount - writer;
        const reported = versionBelow(committed as Version, steps);
        if (writer === ownNumber && (version === undefined || steps > 0)) version = reported;
        return reported;
      });
      return { version, versions };
    };
  }

  /** Returns the check and write of each key, not including those of the inserts. */
  buildItems(): TransactionItem[] {
    const names = new Set([...this.#namesToCheck, ...this.#writes.keys()]);
    const items = Array.from(names, (name) => ({
      key: toKeyBytes(name),
      // A key that was read must still have that version, or still be absent. A key that was only
      // written has no check.
      expect: this.#namesToCheck.has(name) ? expectVersion(this.#storedVersion(name)) : NO_BYTES,
      write: this.#writes.get(name),
    }));
    return [...items, ...this.#guardItems.values()];
  }

  /**
   * Reads the keys again, and returns true if none has changed. All keys then held their values at
   * the same time, between the two reads, which validates a read-only transaction without a commit.
   */
  async validateReads(
    retry: RetryContext,
    names: Iterable<string> = this.#namesToCheck,
  ): Promise<boolean> {
    const plan = retry.nextPlan();
    const isUnchanged = async (name: string) =>
      recordFingerprint(await readRecord(retry.connection, toKeyBytes(name), plan)) ===
      recordFingerprint(this.#records.get(name));
    return (await Promise.all(Array.from(names, isUnchanged))).every(Boolean);
  }

  #hasKey(name: string): boolean {
    return this.#writes.has(name) || this.#records.has(name);
  }

  #storedVersion(name: string): Version | undefined {
    return toVersionedValue(this.#records.get(name))?.version;
  }
}

function sizeOf(write: ItemWrite): number {
  return asPut(write)?.value.length ?? 0;
}

function toKeyBytes(name: string): Uint8Array {
  return Buffer.from(name, 'latin1');
}

function isSameValue(a: ValueWithExpiry | undefined, b: ValueWithExpiry | undefined): boolean {
  if (a === undefined || b === undefined) return a === b;
  const isSameExpiry = a.expiresAtMs === b.expiresAtMs && a.ttlMs === b.ttlMs;
  return isSameExpiry && Buffer.compare(a.value, b.value) === 0;
}
