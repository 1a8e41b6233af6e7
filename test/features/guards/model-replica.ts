// One replica in the model of guarded accepts (model.ts). The model's state is plain numbers. These
// functions convert it to the product's own classes, let those decide, and convert the result back.

import { toLatin1, NO_BYTES } from '../../../src/core/bytes.js';
import { allPartitions } from '../../../src/core/cluster/partition-set.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import type { AcceptGuard } from '../../../src/core/paxos/accept-guard.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { isHidden, NO_HORIZONS } from '../../../src/core/records/horizon.js';
import { compareRecords, hasIntent, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, type Version } from '../../../src/core/records/version.js';
import { applyRecord, type CheckGuard } from '../../../src/replica/commit/apply.js';
import { Guards } from '../../../src/replica/paxos/guards.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { applyCall } from '../../unit/replica/fixtures.js';

export const KEY = Buffer.from('key');
const KEY_HASH = hashKey(KEY, false);
/** The key of the value that a transaction resolves. In that model, `KEY` holds the decision. */
const VALUE_KEY = Buffer.from('value');

/** The only tombstone GC horizon. All ballots and plain writes are above it. */
export const HORIZON_MS = 6;

/** A condition of the protocol that a test leaves out, as a planted defect. */
export type Omitted =
  | 'the receiver could promise the ballot'
  | 'the receiver holds no newer record'
  | 'the receiver holds no older intent'
  | 'the receiver has no higher horizon'
  | 'the receiver has not listed its promises since'
  | 'the receiver holds the decision'
  | 'the receiver is not in doubt of the decision'
  | 'the near replica votes first'
  | 'the near replica waits for a guard to hold';

/** One replica of one key. It has only numbers and flags, so that states are cheap to compare. */
export interface Replica {
  /** The number that stands for the stored record (see {@link intern}), or 0. */
  readonly record: number;
  /** The wall time of the promised ballot, or 0. */
  readonly promised: number;
  readonly isInDoubt: boolean;
  readonly hasHorizon: boolean;
  /** How often it has listed its promises. This stands for its commit counter too. */
  readonly listings: number;
}

export const EMPTY: Replica = {
  record: 0,
  promised: 0,
  isInDoubt: false,
  hasHorizon: false,
  listings: 0,
};

/** A guard, in the numbers of {@link Replica}. */
export interface Guard {
  readonly base: number;
  readonly hasHorizon: boolean;
  readonly seenCommit: number;
}

const records: (Uint8Array | undefined)[] = [undefined];
const numbers = new Map<string, number>();

/** Returns a number that stands for the record, or 0 for none. */
export function intern(record: Uint8Array | undefined): number {
  if (record === undefined) return 0;
  const name = toLatin1(record);
  if (!numbers.has(name)) numbers.set(name, records.push(record) - 1);
  return numbers.get(name) as number;
}

export function recordOf(number: number): Uint8Array | undefined {
  return records[number];
}

export function versionAt(wallMs: number): Version {
  return { wallMs, logical: 0, writerHi: 0, writerLo: wallMs };
}

export function horizonOf({ hasHorizon }: { readonly hasHorizon: boolean }): Uint8Array {
  return hasHorizon ? encodeVersion(versionAt(HORIZON_MS)) : NO_BYTES;
}

/** Commits the horizon, and drops the record if that hides it. */
export function commitHorizon(replica: Replica): Replica {
  const next = { ...replica, hasHorizon: true };
  const record = recordOf(replica.record);
  return record !== undefined && isHidden(record, horizonOf(next)) ? { ...next, record: 0 } : next;
}

/** Returns the replica after it has promised the ballot, or undefined if it refuses. */
export function prepare(replica: Replica, wallMs: number): Replica | undefined {
  const ballots = { ballot: encodeVersion(versionAt(wallMs)), above: NO_BYTES, known: NO_BYTES };
  const call = { ...applyCall(KEY, NO_BYTES), ...ballots, onPrepared() {} };
  const refusal = promisesOf(replica).prepare(call, recordOf(replica.record), horizonOf(replica));
  return refusal === undefined ? { ...replica, promised: wallMs } : undefined;
}

/** Returns the replica once it counts as holding the record, or undefined if it does not. */
export function accept(
  replica: Replica,
  number: number,
  guard?: Guard,
  omitted?: Omitted,
): Replica | undefined {
  const record = recordOf(number) as Uint8Array;
  const stored = recordOf(replica.record);
  const ignoresPromise = guard !== undefined && omitted === 'the receiver could promise the ballot';
  const promises = promisesOf(ignoresPromise ? EMPTY : replica);
  const seen = omitted === 'the receiver has no higher horizon' ? EMPTY : replica;
  const guards = guardsOf(replica, promises, horizonsOf(seen), omitted);
  const checkGuard: CheckGuard = (call, given, holds) => {
    const isNewer = holds && (given.base.length === 0 || compareRecords(holds, given.base) > 0);
    const isOverlooked = isNewer
      ? omitted === 'the receiver holds no newer record'
      : omitted === 'the receiver holds no older intent' && holds && hasIntent(holds);
    return guards.check(call, given, isOverlooked ? undefined : holds, () => undefined);
  };
  const held = {
    key: KEY,
    keyHash: KEY_HASH,
    next: undefined,
    stored,
    failure: undefined,
    winner: undefined,
  };
  const call = { ...applyCall(KEY, record, { source: 'accept' }), guard: guard && encode(guard) };
  const result = applyRecord(held, call, horizonsOf(replica), promises, undefined, checkGuard);
  if (result === 'kept') return replica.record === number ? replica : undefined;
  if (result !== 'taken') return undefined;
  const keepsPromise = replica.promised > versionOf(record).wallMs;
  return keepsPromise
    ? { ...replica, record: number }
    : { ...replica, record: number, promised: 0, isInDoubt: false };
}

/** Whether the replica would store the value of a transaction whose decision is `guard.base`. */
export function completesDecision(replica: Replica, guard: Guard, omitted?: Omitted): boolean {
  const ignoresDoubt = omitted === 'the receiver is not in doubt of the decision';
  const promises = promisesOf(ignoresDoubt ? EMPTY : replica);
  const holds = omitted === 'the receiver holds the decision' ? guard.base : replica.record;
  const call = applyCall(VALUE_KEY, recordOf(guard.base) as Uint8Array, { source: 'accept' });
  const guards = guardsOf(replica, promises, horizonsOf(replica), omitted);
  const given = { ...encode(guard), decisionKey: KEY };
  return guards.check(call, given, undefined, () => recordOf(holds)) === undefined;
}

/**
 * Makes the replica serve again, with the promises that it has copied, as `PromiseTransfer` does.
 */
export function adoptPromises(replica: Replica): Replica {
  const record = recordOf(replica.record);
  if (record === undefined) return replica;
  return replica.promised > versionOf(record).wallMs
    ? { ...replica, isInDoubt: true }
    : { ...replica, promised: 0 };
}

function encode(guard: Guard): AcceptGuard {
  const base = recordOf(guard.base) ?? NO_BYTES;
  return { decisionKey: undefined, base, horizon: horizonOf(guard), seenCommit: guard.seenCommit };
}

function promisesOf({ promised, isInDoubt }: Replica): PromisedBallots {
  const promises = new PromisedBallots(false);
  if (promised > 0) promises.raise(KEY, KEY_HASH, encodeVersion(versionAt(promised)));
  if (isInDoubt) promises.markInDoubt(KEY, KEY_HASH);
  return promises;
}

function horizonsOf(replica: Replica): HorizonTable {
  const horizon = horizonOf(replica);
  const state = { promised: horizon, sealed: horizon, committed: horizon };
  return new HorizonTable(Array(PARTITIONS).fill(replica.hasHorizon ? state : NO_HORIZONS));
}

function guardsOf(
  { listings }: Replica,
  promises: PromisedBallots,
  horizons: HorizonTable,
  omitted: Omitted | undefined,
): Guards {
  const guards = new Guards(
    { promises, horizons, checkPlacement: () => undefined, hasStage: () => false },
    0,
  );
  if (listings > 0 && omitted !== 'the receiver has not listed its promises since')
    guards.expire(allPartitions(), listings - 1);
  return guards;
}
