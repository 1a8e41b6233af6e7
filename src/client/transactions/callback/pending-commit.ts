// Several `kv.transaction(callback)` calls of one connection can share a single commit.
// `PendingCommit` accumulates that commit: the versions that it must check, and the writes that it
// applies. Keys are identified by *names*, which are their bytes as Latin-1 strings.

import { NO_BYTES } from '../../../core/bytes.js';
import type { RecordFields } from '../../../core/records/record.js';
import {
  asPut,
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
  type TransactionItem,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import type { RetryContext } from '../coalescing/retry-context.js';
import { expectVersion } from '../../requests/expect.js';
import type { PatternInsert } from '../inserts.js';
import { toVersionedValue, readRecord, readSnapshot, recordFingerprint } from '../multi-key.js';

/** What one run of a callback has read and written. */
export interface CallbackEffects {
  readonly reads: ReadonlyMap<string, ValueWithExpiry | undefined>;
  readonly writes: ReadonlyMap<string, ItemWrite>;
  /** The queue jobs and stream appends. */
  readonly inserts: readonly PatternInsert[];
  /** The number of keys that `inserts` will use. */
  readonly insertKeyCount: number;
  /** Whether an append expected the wrong length of its stream, so the callback must run again. */
  readonly hasWrongStreamLength: boolean;
}

/**
 * A read cache and write buffer. Each callback reads through it, and so sees the writes of the
 * callbacks that were added before it.
 */
export class PendingCommit {
  readonly inserts: PatternInsert[] = [];
  /** The first record that was read for each key. */
  readonly #records = new Map<string, RecordFields | undefined>();
  /** The keys whose records came from `loadSnapshot`. */
  #snapshotNames: readonly string[] = [];
  /** The keys for which the commit must check that the record in `#records` is still current. */
  readonly #namesToCheck = new Set<string>();
  readonly #writes = new Map<string, ItemWrite>();
  #insertKeyCount = 0;

  get hasWrites(): boolean {
    return this.#writes.size > 0 || this.inserts.length > 0;
  }

  /** Returns a key's buffered or cached value, or else fetches it. */
  async read(retry: RetryContext, name: string): Promise<ValueWithExpiry | undefined> {
    if (!this.#hasKey(name)) {
      const record = await readRecord(retry.connection, toKeyBytes(name), retry.nextPlan());
      this.cacheRecord(name, record);
    }
    return this.#valueOf(name);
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
  matchesReads({ reads, hasWrongStreamLength }: CallbackEffects): boolean {
    if (hasWrongStreamLength) return false;
    return [...reads].every(
      ([name, readValue]) => this.#hasKey(name) && isSameValue(readValue, this.#valueOf(name)),
    );
  }

  /**
   * Whether the commit stays within its size limits with these effects. Always true for an empty
   * commit, so that an oversized transaction is not postponed forever.
   */
  canFit({ reads, writes, insertKeyCount }: CallbackEffects): boolean {
    if (!this.hasWrites && this.#namesToCheck.size === 0) return true;
    const allWrites = new Map([...this.#writes, ...writes]);
    const names = new Set([...this.#namesToCheck, ...reads.keys(), ...allWrites.keys()]);
    let bytes = 0;
    for (const write of allWrites.values()) bytes += asPut(write)?.value.length ?? 0;
    return (
      names.size + this.#insertKeyCount + insertKeyCount <= MAX_TRANSACTION_KEYS &&
      bytes <= MAX_TRANSACTION_BYTES
    );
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
  add({ reads, writes, inserts, insertKeyCount }: CallbackEffects): void {
    // A read of an earlier callback's buffered write does not depend on the stored record, so it
    // needs no check.
    for (const name of reads.keys()) if (!this.#writes.has(name)) this.#namesToCheck.add(name);
    for (const [name, write] of writes) this.#writes.set(name, write);
    this.inserts.push(...inserts);
    this.#insertKeyCount += insertKeyCount;
  }

  /** Returns the check and write of each key, not including those of the inserts. */
  buildItems(): TransactionItem[] {
    return Array.from(new Set([...this.#namesToCheck, ...this.#writes.keys()]), (name) => ({
      key: toKeyBytes(name),
      // A key that was read must still have that version, or still be absent. A key that was only
      // written has no check.
      expect: this.#namesToCheck.has(name)
        ? expectVersion(toVersionedValue(this.#records.get(name))?.version)
        : NO_BYTES,
      write: this.#writes.get(name),
    }));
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

  #valueOf(name: string): ValueWithExpiry | undefined {
    const write = this.#writes.get(name);
    return write === undefined ? toVersionedValue(this.#records.get(name)) : asPut(write);
  }
}

function toKeyBytes(name: string): Uint8Array {
  return Buffer.from(name, 'latin1');
}

export function isSameValue(
  a: ValueWithExpiry | undefined,
  b: ValueWithExpiry | undefined,
): boolean {
  if (a === undefined || b === undefined) return a === b;
  const isSameExpiry = a.expiresAtMs === b.expiresAtMs && a.ttlMs === b.ttlMs;
  return isSameExpiry && Buffer.compare(a.value, b.value) === 0;
}
