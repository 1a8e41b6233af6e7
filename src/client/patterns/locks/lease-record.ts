// The storage format of locks and elections. Both are a lease: one key that names its holder, who
// renews it with compare-and-set.

import { KvError } from '../../../core/errors.js';
import { formatVersion } from '../../../core/records/version.js';
import { jsonCodec, type Codec } from '../../api/codecs/codec.js';
import type { Kv } from '../../api/types/kv.js';
import type { Entry, Key, ReadOptions } from '../../api/types/options.js';
import type { LockAgeOption } from '../../requests/lock-age.js';

/** The value stored under the key of a lock or an election. */
export interface LeaseRecord {
  /**
   * A random id that identifies one acquisition. It must stay the first field, and `ttlMs` the
   * second, because nodes recognize locks by these fields (core/paxos/lock-value.ts).
   */
  readonly holder: string;
  /** If the record has not changed for this long, others may take it over. */
  readonly ttlMs: number;
  /**
   * The fencing token: the version at which the holder acquired the lock. It is absent until the
   * first renewal, because until then it is the record's own version.
   */
  readonly token?: string;
  /** How the holder describes itself to others. */
  readonly value?: string | undefined;
}

/**
 * The record that a holder writes instead of deleting the key when it releases a lease that others
 * are waiting for. New contenders that see it join the queue of waiters instead of overtaking them.
 * Unlike a delete, it also lets the key's coordinator keep skipping the Paxos prepare phase. SDKs
 * of all releases read it as an expired lease, because its TTL is 0.
 */
export const HANDOVER_RECORD: LeaseRecord = { holder: '', ttlMs: 0 };

const HANDOVER_STORAGE_TTL_MS = 60_000;
const WEEK_MS = 7 * 86_400_000;

/**
 * Returns the TTL with which a record is stored. Without a TTL, the record of a crashed holder, or
 * a handover record whose waiters gave up, could stay forever: a lock that is named after, say, an
 * order is never requested again.
 *
 * Storage TTLs depend on wall clocks, which must not decide when a lease expires
 * (lease-observer.ts). A holder's record is therefore kept a week longer than its lease, far more
 * than the error of a wrong time zone. Each renewal restarts that time. If {@link HANDOVER_RECORD}
 * expires early, a waiter merely loses its place in the queue.
 *
 * `isClockShared` is set for a test store, whose clock a test can advance by any amount. There, a
 * holder's record has no TTL.
 */
export function storageTtlOf(
  record: LeaseRecord,
  isClockShared = false,
): { readonly ttlMs?: number } {
  if (record === HANDOVER_RECORD) return { ttlMs: HANDOVER_STORAGE_TTL_MS };
  return isClockShared ? {} : { ttlMs: record.ttlMs + WEEK_MS };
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

export function fencingTokenOf({ version, value }: Entry<LeaseRecord>): string {
  return value.token ?? formatVersion(version);
}

/**
 * A Kv whose `getEntry` also takes the internal option `lockAge`. With it, the replicas report how
 * long ago the record last changed, which shows how much of the lease has already passed.
 */
export interface LeaseKv extends Kv<LeaseRecord> {
  getEntry(
    key: Key,
    options?: ReadOptions & LockAgeOption,
  ): Promise<Entry<LeaseRecord> | undefined>;
}
