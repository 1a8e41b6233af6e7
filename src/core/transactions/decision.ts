import { partitionOf } from '../cluster/placement.js';
import { recall } from '../paxos/answered-requests.js';
import { ANSWERED, encodeDedupTable, floorOf, NOT_KNOWN } from '../paxos/dedup-table.js';
import type { Prepared } from '../paxos/linear-decision.js';
import { hash32, hashStripes } from '../records/hash.js';
import { decodeRecord, encodeRecord } from '../records/record.js';
import {
  compareBytesAt,
  compareVersions,
  readVersion,
  VERSION_BYTES,
  writeU32,
  writeVersion,
  type Version,
} from '../records/version.js';
import { reservedKey } from '../reserved-keys.js';
import { joinList, splitList } from './byte-lists.js';
import { MAX_TRANSACTION_KEYS } from './transaction.js';

/** Whether a transaction has taken effect. Once a decision is chosen, its kind never changes. */
export type Decision =
  /** `keys` may still lack their new values. The list is empty once the decision is deleted. */
  | { readonly kind: 'applied'; readonly version: Version; readonly keys: readonly Uint8Array[] }
  /** `isLost`: a check has failed. */
  | { readonly kind: 'aborted'; readonly isLost?: boolean }
  /**
   * A tombstone GC horizon has passed the id. The transaction was applied to all its keys before
   * that horizon, or it never takes effect.
   */
  | { readonly kind: 'forgotten'; readonly horizon: Version };

export const ABORTED: Decision = { kind: 'aborted' };

/** Whether this is the tombstone of a commit: all keys have their values, so it lists none. */
export function isDeleted(decision: Decision): boolean {
  return decision.kind === 'applied' && decision.keys.length === 0;
}

/** Proposes a decision, unless one is chosen already. */
export interface Decide {
  readonly kind: 'decide';
  readonly proposed: Decision;
  /**
   * A horizon that wrong clocks had set ahead before the transaction began. It is above the id, but
   * it cannot have dropped this decision.
   */
  readonly earlierHorizon?: Version | undefined;
}

const PREFIX = reservedKey('tx/');
const HASH_AT = PREFIX.length + VERSION_BYTES;
const NUMBER_AT = HASH_AT + 4;

/**
 * The key of a decision: the prefix, the id, the hash of the first key, and the lowest number that
 * puts it into the partition of that key. So a decision needs no replicas that the keys do not.
 */
export function decisionKey(first: Uint8Array, id: Version): Uint8Array {
  const firstHash = hash32(first);
  const key = new Uint8Array(NUMBER_AT + 4);
  key.set(PREFIX);
  writeVersion(id, key, PREFIX.length);
  writeU32(key, HASH_AT, firstHash);
  // The search takes 256 tries on average. The two stripes before the number are hashed only once.
  const stripes = hashStripes(key);
  for (let number = 1; partitionOf(hash32(key, 0, stripes)) !== partitionOf(firstHash); number++) {
    writeU32(key, NUMBER_AT, number);
  }
  return key;
}

export function isDecisionKey(key: Uint8Array): boolean {
  return key.length === NUMBER_AT + 4 && compareBytesAt(key, 0, PREFIX, 0, PREFIX.length) === 0;
}

/** The id of the transaction that is decided under this key. */
export function readTransactionId(key: Uint8Array): Version {
  return readVersion(key, PREFIX.length);
}

/**
 * A decision is stored as the answer to its id in the deduplication table, so that its tombstone
 * still has it. The value lists the keys. Undefined for a record that only a read has stored.
 */
export function decodeDecision(
  key: Uint8Array,
  record: Uint8Array | undefined,
): Decision | undefined {
  const fields = record && decodeRecord(record);
  if (fields?.dedupTable === undefined) return undefined;
  const known = recall(fields.dedupTable, readTransactionId(key));
  if (known.kind !== 'answered') return undefined;
  const { result, version } = known;
  if (result === NOT_KNOWN) return { kind: 'forgotten', horizon: floorOf(fields.dedupTable) };
  if (result !== ANSWERED.applied) return { kind: 'aborted', isLost: result === ANSWERED.lost };
  return { kind: 'applied', version, keys: splitList(fields.value, MAX_TRANSACTION_KEYS) };
}

/** The record that a round proposes for the key of a decision. */
export function proposeDecision(key: Uint8Array, step: Decide, prepared: Prepared): Uint8Array {
  const { record, ballot } = prepared;
  const { proposed, earlierHorizon } = step;
  const id = readTransactionId(key);
  const held = record && decodeRecord(record);
  const horizon = held?.dedupTable ? floorOf(held.dedupTable) : (held?.version ?? prepared.horizon);
  const mayBeDropped = compareVersions(horizon, earlierHorizon ?? id) > 0;
  let decision = isDeleted(proposed) ? proposed : decodeDecision(key, record);
  decision ??= mayBeDropped ? { kind: 'forgotten', horizon } : proposed;
  // Another node stored `forgotten`, unaware that the horizon predates the transaction.
  if (decision.kind === 'forgotten' && !mayBeDropped) decision = ABORTED;
  const { version = id, keys = [] } = decision.kind === 'applied' ? decision : {};
  return encodeRecord(key, {
    version: ballot,
    tombstone: keys.length === 0,
    dedupTable: encodeDedupTable(horizon, [{ id, result: toResultCode(decision), version }]),
    value: joinList(keys),
  });
}

/** The code by which a decision is stored. */
function toResultCode(decision: Decision): 0 | 1 | 2 | 3 {
  if (decision.kind === 'aborted') return decision.isLost === true ? ANSWERED.lost : ANSWERED.never;
  return decision.kind === 'applied' ? ANSWERED.applied : NOT_KNOWN;
}
