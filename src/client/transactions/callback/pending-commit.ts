// Several `kv.transaction(callback)` calls of one connection can share a single commit.
// `PendingCommit` accumulates that commit: the versions that it must check, and the writes that it
// applies. Keys are identified by *names*, which are their bytes as Latin-1 strings.

import { NO_BYTES } from '../../../core/bytes.js';
import type { RecordFields } from '../../../core/records/record.js';
import {
  asPut,
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
  type Part,
  type PartWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import type { RetryContext } from '../../ordering/retry-context.js';
import { expectVersion } from '../../requests/expect.js';
import type { Insert } from '../commit.js';
import { presentIn, readOf, readRecord, readSnapshot, stateOf } from '../multi-key.js';

/** What one run of a callback has read and written. */
export interface Effects {
  readonly reads: ReadonlyMap<string, ValueWithExpiry | undefined>;
  readonly writes: ReadonlyMap<string, PartWrite>;
  /** The queue jobs and stream appends. */
  readonly inserts: readonly Insert[];
  /** The number of keys that `inserts` will use. */
  readonly insertKeys: number;
}

/**
 * A read cache and write buffer. Each callback reads through it, and so sees the writes of the
 * callbacks that were added before it.
 */
export class PendingCommit {
  readonly inserts: Insert[] = [];
  /** The first record that was read for each key. */
  readonly #records = new Map<string, RecordFields | undefined>();
  /** The keys whose records came from `loadSnapshot`. */
  #snapshot: readonly string[] = [];
  /** The keys for which the commit must check that the record in `#records` is still current. */
  readonly #checks = new Set<string>();
  readonly #writes = new Map<string, PartWrite>();
  #insertKeys = 0;

  get hasWrites(): boolean {
    return this.#writes.size > 0 || this.inserts.length > 0;
  }

  async read(retry: RetryContext, name: string): Promise<ValueWithExpiry | undefined> {
    if (!this.#knows(name)) {
      const record = await readRecord(retry.connection, keyOf(name), retry.next());
      if (!this.#records.has(name)) this.#records.set(name, record);
    }
    return this.#valueOf(name);
  }

  /** Reads keys at one point in time. Call it before any other read. */
  async loadSnapshot(retry: RetryContext, names: readonly string[]): Promise<void> {
    const records = await readSnapshot(retry, names.map(keyOf));
    names.forEach((name, at) => this.#records.set(name, records[at]));
    this.#snapshot = names;
  }

  /**
   * Whether all the reads came from the snapshot, and so are consistent without any further check.
   */
  isFromSnapshot({ reads }: Effects): boolean {
    return !this.hasWrites && [...reads.keys()].every((name) => this.#snapshot.includes(name));
  }

  /**
   * Whether a callback would read the same values if it ran now, in which case it need not run
   * again.
   */
  agreesWith({ reads }: Effects): boolean {
    return [...reads].every(
      ([name, seen]) => this.#knows(name) && isSame(seen, this.#valueOf(name)),
    );
  }

  /**
   * Whether the commit stays within its size limits with these effects. The first ones always fit.
   */
  hasRoomFor({ reads, writes, insertKeys }: Effects): boolean {
    if (!this.hasWrites && this.#checks.size === 0) return true;
    const allWrites = new Map([...this.#writes, ...writes]);
    const names = new Set([...this.#checks, ...reads.keys(), ...allWrites.keys()]);
    let bytes = 0;
    for (const write of allWrites.values()) bytes += asPut(write)?.value.length ?? 0;
    return (
      names.size + this.#insertKeys + insertKeys <= MAX_TRANSACTION_KEYS &&
      bytes <= MAX_TRANSACTION_BYTES
    );
  }

  /** Adds a run's effects. The caller must have checked {@link matchesReads}. */
  add({ reads, writes, inserts, insertKeys }: Effects): void {
    for (const name of reads.keys()) if (!this.#writes.has(name)) this.#checks.add(name);
    for (const [name, write] of writes) this.#writes.set(name, write);
    this.inserts.push(...inserts);
    this.#insertKeys += insertKeys;
  }

  /** Returns the check and write of each key, not including those of the inserts. */
  parts(): Part[] {
    return Array.from(new Set([...this.#checks, ...this.#writes.keys()]), (name) => ({
      key: keyOf(name),
      expect: this.#checks.has(name)
        ? expectVersion(readOf(presentIn(this.#records.get(name)))?.version)
        : NO_BYTES,
      write: this.#writes.get(name),
    }));
  }

  /**
   * Reads the keys again, and returns whether none has changed. If so, they all had these values at
   * a moment between the two reads, which validates a read-only transaction without a commit.
   */
  async isCurrent(retry: RetryContext, names: Iterable<string> = this.#checks): Promise<boolean> {
    const plan = retry.next();
    const isUnchanged = async (name: string) =>
      stateOf(await readRecord(retry.connection, keyOf(name), plan)) ===
      stateOf(this.#records.get(name));
    return (await Promise.all(Array.from(names, isUnchanged))).every(Boolean);
  }

  #knows(name: string): boolean {
    return this.#writes.has(name) || this.#records.has(name);
  }

  #valueOf(name: string): ValueWithExpiry | undefined {
    const write = this.#writes.get(name);
    return write === undefined ? readOf(presentIn(this.#records.get(name))) : asPut(write);
  }
}

function keyOf(name: string): Uint8Array {
  return Buffer.from(name, 'latin1');
}

function isSame(a: ValueWithExpiry | undefined, b: ValueWithExpiry | undefined): boolean {
  if (a === undefined || b === undefined) return a === b;
  const isSameExpiry = a.expiresAtMs === b.expiresAtMs && a.ttlMs === b.ttlMs;
  return isSameExpiry && Buffer.compare(a.value, b.value) === 0;
}
