import { KvError } from '../../core/errors.js';
import { formatVersion } from '../../core/records/version.js';
import { jsonCodec, type Codec } from '../codec.js';
import type { Kv } from '../kv.js';
import type { Entry, Key, ReadOptions } from '../options.js';

/** The value stored under the key of a lock or an election. */
export interface LeaseRecord {
  /**
   * A random id of each attempt to take the lock. Must stay the first field, and `ttlMs` the
   * second: nodes recognise locks by them (core/paxos/lock-value.ts).
   */
  readonly holder: string;
  /** If the record has not changed for this long, others may take it over. */
  readonly ttlMs: number;
  /**
   * The version at which its holder took the lock. Absent until the first renewal: until then it is
   * the version of the record itself.
   */
  readonly token?: string;
  /** How the holder describes itself to others. */
  readonly value?: string | undefined;
}

/**
 * Left in place of a tombstone while others wait. Newcomers then join the queue, and the key keeps
 * its ballot lease, which saves a prepare. To SDKs of all releases it is a lease that is over.
 */
export const PASSED_ON: LeaseRecord = { holder: '', ttlMs: 0 };

const WEEK_MS = 7 * 86_400_000;

/**
 * How long the store keeps a record. A holder may die, and waiters may leave, and a lock with the name
 * of an order is never asked for again. So each record expires.
 *
 * Expiry goes by wall clocks, which must not decide when a lease is over (lease-watch.ts). So the
 * record of a holder lasts a week longer than its lease, far beyond the error of a wrong time zone.
 * Each renewal starts that time anew. An early end of {@link PASSED_ON} costs only a place in the queue.
 */
export function lifetimeOf(record: LeaseRecord): { readonly ttlMs: number } {
  return { ttlMs: record === PASSED_ON ? 60_000 : record.ttlMs + WEEK_MS };
}

export const leaseCodec: Codec<LeaseRecord> = {
  name: 'lease',
  encode: (lease) => jsonCodec.encode(lease),
  decode(bytes) {
    const lease = jsonCodec.decode(bytes) as Partial<LeaseRecord> | null;
    if (typeof lease?.holder === 'string' && typeof lease.ttlMs === 'number') {
      return lease as LeaseRecord;
    }
    throw new KvError('INVALID_ARGUMENT', 'The key holds a value that is not a lock.');
  },
};

export function tokenOf({ version, value }: Entry<LeaseRecord>): string {
  return value.token ?? formatVersion(version);
}

export interface LockAgeOption {
  /** Asks the replicas how long the record has been unchanged; see {@link lockAgeOf}. */
  readonly lockAge?: boolean;
}

/** The methods of a Kv that locks and elections use. */
export interface LeaseKv extends Pick<Kv<LeaseRecord>, 'cas' | 'outcome' | 'watch'> {
  storedKey(key: Key): Uint8Array;
  getEntry(key: Key, options: ReadOptions & LockAgeOption): Promise<Entry<LeaseRecord> | undefined>;
}

/** Kept outside the entries, because users see those. */
const lockAges = new WeakMap<Entry<unknown>, number>();

export function noteLockAge(entry: Entry<unknown>, ageMs: number): void {
  lockAges.set(entry, ageMs);
}

/** For how long, at least, the record had not changed when it was read. 0 if that is not known. */
export function lockAgeOf(entry: Entry<unknown>): number {
  return lockAges.get(entry) ?? 0;
}
