// The entry point of `kv.lock`, `kv.tryLock` and `kv.election`. Locks and elections are both
// implemented as a lease: one key that names its holder, who renews it with compare-and-set.

import { invalidArgument } from '../../core/errors.js';
import { encodeText } from '../codec.js';
import { HeldLock, Term } from './held-lease.js';
import type { LeaseTerms } from './lease.js';
import type { LeaseKv } from './lease-record.js';
import type { Election, Lock, LockOptions } from '../linearizable.js';
import { checkInteger, checkSignal } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { HeldByOthers, takeLease } from './take-lease.js';
import { leaders } from './election.js';
import { checkOptions, KNOWN } from '../requests/known-options.js';

const DEFAULT_TTL_MS = 10_000;
const MIN_TTL_MS = 100;
const MAX_LEASE_MS = 86_400_000;
const MAX_WAIT_MS = Number.MAX_SAFE_INTEGER;
/**
 * How long one connection may keep reacquiring a lease before it pauses to give others a chance. A
 * leader that resigns must not win again while others are campaigning, so it always pauses. Locks
 * are often acquired in quick succession, and a pause each time would be slow. A lock therefore
 * pauses only every 2 seconds, which costs about 10% of its time.
 */
const TURN_MS = { election: 0, lock: 2_000 } as const;

/** The locks and elections of one Kv. */
export class Leases {
  constructor(
    private readonly kv: LeaseKv,
    private readonly connection: Connection,
    /** The Kv's timeout for a request. */
    private readonly timeoutMs: number,
  ) {}

  async lock(name: string, options: LockOptions): Promise<Lock> {
    const terms = termsOf('lock', name, options);
    return new HeldLock(name, await takeLease(this.kv, this.connection, terms));
  }

  async tryLock(name: string, options: LockOptions): Promise<Lock | undefined> {
    const terms = termsOf('lock', name, { ...options, signal: options.signal, waitMs: 0 });
    try {
      const trying = { ...terms, minRequestMs: this.timeoutMs };
      return new HeldLock(name, await takeLease(this.kv, this.connection, trying));
    } catch (error) {
      if (error instanceof HeldByOthers) return undefined;
      throw error;
    }
  }

  /** An election is a lock whose record also has the leader's `value`. */
  election(name: string, options: Pick<LockOptions, 'ttlMs'>): Election {
    const { kv, connection } = this;
    const terms = termsOf('election', name, options);
    return {
      name,
      async campaign(value, waiting = {}) {
        checkOptions(connection, 'election.campaign', KNOWN.campaign, waiting);
        encodeText('value', value);
        const { waitMs, signal } = termsOf('election', name, waiting);
        const lease = await takeLease(kv, connection, { ...terms, waitMs, signal, value });
        return new Term(value, lease);
      },
      observe(observing = {}) {
        checkOptions(connection, 'election.observe', KNOWN.observe, observing);
        if (observing.signal !== undefined) checkSignal(observing.signal);
        return leaders(kv, connection, terms.key, observing.signal);
      },
    };
  }
}

/** Validates the options and applies the defaults. */
function termsOf(kind: 'lock' | 'election', name: string, options: LockOptions): LeaseTerms {
  if (typeof name !== 'string' || name === '') {
    throw invalidArgument('name', 'must be a string, and not empty');
  }
  const { as, ttlMs = DEFAULT_TTL_MS, waitMs = Infinity, signal } = options;
  if (as !== undefined) encodeText('as', as);
  return {
    what: `${kind} ${name}`,
    key: `${kind}/${name}`,
    ttlMs: checkInteger('ttlMs', ttlMs, MIN_TTL_MS, MAX_LEASE_MS),
    waitMs: waitMs === Infinity ? waitMs : checkInteger('waitMs', waitMs, 0, MAX_WAIT_MS),
    turnMs: TURN_MS[kind],
    signal: signal === undefined ? undefined : checkSignal(signal),
    value: as,
  };
}
