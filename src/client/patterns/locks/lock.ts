// The entry point of `kv.lock`, `kv.tryLock` and `kv.election`. Locks and elections are both
// implemented as a lease: one key that names its holder, who renews it with compare-and-set.

import { invalidArgument } from '../../../core/errors.js';
import { checkInteger, checkSignal } from '../../api/checks.js';
import { encodeText } from '../../api/codecs/codec.js';
import type { Kv } from '../../api/types/kv.js';
import type { View } from '../../keys/view.js';
import { forLease } from '../renewals.js';
import { HeldLock, HeldLeadership } from './held-lease.js';
import { fencingTokenOf, type LeaseRecord, leaseCodec } from './lease-record.js';
import { HOLD_TTL_FRACTION, type LeaseConfig } from './lease.js';
import {
  readLockHolder,
  releaseRemoteLock,
  renewRemoteLock,
  type LockHolder,
  type RemoteLock,
} from './remote-lock.js';
import type { Election, Lock, LockOptions } from '../../api/types/linearizable.js';
import type { Connection } from '../../connection/connection.js';
import { LeaseHeldError, acquireLease } from './acquire-lease.js';
import { observeLeaders } from './observe-leaders.js';
import { checkOptions, listOptions, checkNothingAfter } from '../../api/unknown-options.js';
import { checkOutsideCallback } from '../../api/running-callback.js';

const LOCK_OPTIONS = listOptions<LockOptions>()(['ttlMs', 'as', 'waitMs', 'signal']);
const TRY_LOCK_OPTIONS = listOptions<Parameters<Kv<unknown>['tryLock']>[1]>()([
  'ttlMs',
  'as',
  'signal',
]);
const ELECTION_OPTIONS = listOptions<Parameters<Kv<unknown>['election']>[1]>()(['ttlMs']);
const CAMPAIGN_OPTIONS = listOptions<Parameters<Election['campaign']>[1]>()(['waitMs', 'signal']);
const OBSERVE_OPTIONS = listOptions<Parameters<Election['observe']>[0]>()(['signal']);

const DEFAULT_TTL_MS = 10_000;
export const MIN_LEASE_MS = 100;
export const MAX_LEASE_MS = 86_400_000;
const MAX_WAIT_MS = Number.MAX_SAFE_INTEGER;
/** The locks and elections of one Kv. */
export class Leases {
  readonly #kv: Kv<LeaseRecord>;
  readonly #connection: Connection;
  /** The Kv's timeout for a request. */
  readonly #timeoutMs: number;

  constructor(view: View<unknown>) {
    // `isLockRequest` routes to the replica that queues a lock's waiters. `isStep` allows requests
    // while the connection is closing, which is when it releases its leases.
    this.#kv = view.withCodec(leaseCodec).withPlan({ isLockRequest: true, isStep: true }).toKv();
    this.#connection = view.connection;
    this.#timeoutMs = view.profile.write.timeoutMs;
  }

  async lock(name: string, options: LockOptions): Promise<Lock> {
    checkOptions('lock', LOCK_OPTIONS, options);
    this.#connection.checkOpen();
    const config = buildLeaseConfig('lock', name, options);
    return new HeldLock(name, await acquireLease(this.#kv, this.#connection, config));
  }

  async tryLock(name: string, options: LockOptions): Promise<Lock | undefined> {
    checkOptions('tryLock', TRY_LOCK_OPTIONS, options);
    const config = buildLeaseConfig('lock', name, {
      ...options,
      signal: options.signal,
      waitMs: 0,
    });
    try {
      const tryConfig = { ...config, minRequestMs: this.#timeoutMs };
      return new HeldLock(name, await acquireLease(this.#kv, this.#connection, tryConfig));
    } catch (error) {
      if (error instanceof LeaseHeldError) return undefined;
      throw error;
    }
  }

  /** Acquires a lock for a holder in another process, which must renew it (remote-lock.ts). */
  async acquireRemote(name: string, options: LockOptions): Promise<RemoteLock> {
    const config = { ...buildLeaseConfig('lock', name, options), minRequestMs: this.#timeoutMs };
    const startMs = this.#connection.nowMs();
    const lease = await acquireLease(this.#kv, this.#connection, config);
    // The remote holder counts `validForMs` from before this call, but the TTL began only after the
    // wait. `detach` stops the renewals here, and returns the time of the write.
    const waitedMs = lease.detach() - startMs;
    const validForMs = Math.floor((waitedMs + config.ttlMs) * HOLD_TTL_FRACTION);
    return { token: lease.token, validForMs };
  }

  renewRemote(name: string, token: string): Promise<RemoteLock | undefined> {
    return renewRemoteLock(forLease(this.#kv), buildLeaseConfig('lock', name, {}).key, token);
  }

  releaseRemote(name: string, token: string): Promise<boolean> {
    return releaseRemoteLock(forLease(this.#kv), buildLeaseConfig('lock', name, {}).key, token);
  }

  /** Whether a release with this token would find the lock, which may have expired. */
  async holdsRemote(name: string, token: string): Promise<boolean> {
    const { key } = buildLeaseConfig('lock', name, {});
    const entry = await forLease(this.#kv).getEntry(key, { consistency: 'LINEARIZABLE' });
    return entry !== undefined && fencingTokenOf(entry) === token;
  }

  findHolder(name: string): Promise<LockHolder | undefined> {
    const { key } = buildLeaseConfig('lock', name, {});
    return readLockHolder(this.#kv, key, this.#connection.wallMs());
  }

  /** An election is a lock whose record also has the leader's `value`. */
  election(name: string, options: Pick<LockOptions, 'ttlMs'>): Election {
    const [kv, connection] = [this.#kv, this.#connection];
    checkOptions('election', ELECTION_OPTIONS, options);
    const config = buildLeaseConfig('election', name, options);
    return {
      name,
      async campaign(value, campaignOptions = {}, extra?: unknown) {
        checkNothingAfter('election.campaign', extra);
        checkOutsideCallback('election.campaign');
        checkOptions('election.campaign', CAMPAIGN_OPTIONS, campaignOptions);
        encodeText('value', value);
        const { waitMs, signal } = buildLeaseConfig('election', name, campaignOptions);
        const lease = await acquireLease(kv, connection, { ...config, waitMs, signal, value });
        return new HeldLeadership(value, lease);
      },
      observe(observeOptions = {}, extra?: unknown) {
        checkNothingAfter('election.observe', extra);
        checkOptions('election.observe', OBSERVE_OPTIONS, observeOptions);
        if (observeOptions.signal !== undefined) checkSignal(observeOptions.signal);
        return observeLeaders(kv, connection, config.key, observeOptions.signal);
      },
    };
  }
}

function buildLeaseConfig(
  kind: 'lock' | 'election',
  name: string,
  options: LockOptions,
): LeaseConfig {
  if (typeof name !== 'string' || name === '') {
    throw invalidArgument('name', 'must be a non-empty string');
  }
  const { as, ttlMs = DEFAULT_TTL_MS, waitMs = Infinity, signal } = options;
  if (as !== undefined) encodeText('as', as);
  return {
    label: `${kind} ${name}`,
    key: `${kind}/${name}`,
    ttlMs: checkInteger('ttlMs', ttlMs, MIN_LEASE_MS, MAX_LEASE_MS),
    waitMs: waitMs === Infinity ? waitMs : checkInteger('waitMs', waitMs, 0, MAX_WAIT_MS),
    pausesAfterRelease: kind === 'election',
    signal: signal === undefined ? undefined : checkSignal(signal),
    value: as,
  };
}
