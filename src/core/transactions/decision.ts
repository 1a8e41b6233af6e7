// A transaction's *decision* is the record that states whether it committed or aborted, like
// CockroachDB's transaction record. It is stored under a reserved key and chosen by Paxos. This
// file derives that key, and encodes and decodes the record.

import { partitionOf } from '../cluster/placement.js';
import { lookUpRequest } from '../paxos/deduplication.js';
import { RESULT_CODES, encodeDedupTable, floorOf, UNKNOWN_RESULT } from '../paxos/dedup-table.js';
import type { PreparedState } from '../paxos/linear-decision.js';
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
  /**
   * The transaction committed. `keys` may still lack their new values. The list is empty once the
   * decision is deleted.
   */
  | { readonly kind: 'applied'; readonly version: Version; readonly keys: readonly Uint8Array[] }
  /** `isLost` means that the transaction aborted because one of its conditions failed. */
  | { readonly kind: 'aborted'; readonly isLost?: boolean }
  /**
   * The tombstone GC horizon has passed the transaction's id, so its decision may have been
   * dropped. Either it was applied to all its keys before that horizon, or it never takes effect.
   */
  | { readonly kind: 'forgotten'; readonly horizon: Version };

export const ABORTED: Decision = { kind: 'aborted' };

/**
 * Whether this is a commit's tombstone. All keys have their new values by then, so it lists none.
 */
export function isDeleted(decision: Decision): boolean {
  return decision.kind === 'applied' && decision.keys.length === 0;
}

/** The step of a Paxos round that proposes a decision, unless one is already chosen. */
export interface DecideStep {
  readonly kind: 'decide';
  readonly proposed: Decision;
  /**
   * A horizon that wrong clocks had set ahead before the transaction began. It is above the id, but
   * it cannot have dropped this decision.
   */
  readonly earlierHorizon?: Version | undefined;
}

const PREFIX = reservedKey('tx/');
const HASH_OFFSET = PREFIX.length + VERSION_BYTES;
const NUMBER_OFFSET = HASH_OFFSET + 4;

/**
 * Builds the key of a decision: the prefix, the transaction id, the hash of the transaction's first
 * key, and the lowest number that puts the result in that key's partition. So a decision needs no
 * replicas beyond those of the transaction's keys.
 */
export function decisionKey(firstKey: Uint8Array, id: Version): Uint8Array {
  const firstHash = hash32(firstKey);
  const key = new Uint8Array(NUMBER_OFFSET + 4);
  key.set(PREFIX);
  writeVersion(id, key, PREFIX.length);
  writeU32(key, HASH_OFFSET, firstHash);
  // The search takes 256 tries on average. The two 16-byte stripes before the number are hashed
  // only once.
  const stripes = hashStripes(key);
  for (let number = 1; partitionOf(hash32(key, 0, stripes)) !== partitionOf(firstHash); number++) {
    writeU32(key, NUMBER_OFFSET, number);
  }
  return key;
}

export function isDecisionKey(key: Uint8Array): boolean {
  return key.length === NUMBER_OFFSET + 4 && compareBytesAt(key, 0, PREFIX, 0, PREFIX.length) === 0;
}

/** The id of the transaction that is decided under this key. */
export function readTransactionId(key: Uint8Array): Version {
  return readVersion(key, PREFIX.length);
}

/**
 * Decodes a decision. It is stored as the result for the transaction's id in the record's
 * deduplication table, so that its tombstone still has it. The record's value lists the keys.
 * Returns undefined if there is no decision, as in a record that only a read has stored.
 */
export function decodeDecision(
  key: Uint8Array,
  record: Uint8Array | undefined,
): Decision | undefined {
  const fields = record && decodeRecord(record);
  if (fields?.dedupTable === undefined) return undefined;
  const lookup = lookUpRequest(fields.dedupTable, readTransactionId(key));
  if (lookup.kind !== 'answered') return undefined;
  const { result, version } = lookup;
  if (result === UNKNOWN_RESULT) return { kind: 'forgotten', horizon: floorOf(fields.dedupTable) };
  if (result !== RESULT_CODES.applied)
    return { kind: 'aborted', isLost: result === RESULT_CODES.lost };
  return { kind: 'applied', version, keys: splitList(fields.value, MAX_TRANSACTION_KEYS) };
}

/**
 * Builds the record that a Paxos round proposes for a decision's key. An existing decision is kept,
 * unless the step deletes it.
 */
export function proposeDecision(
  key: Uint8Array,
  step: DecideStep,
  prepared: PreparedState,
): Uint8Array {
  const { record, ballot } = prepared;
  const { proposed, earlierHorizon } = step;
  const id = readTransactionId(key);
  const stored = record && decodeRecord(record);
  const horizon = stored?.dedupTable
    ? floorOf(stored.dedupTable)
    : (stored?.version ?? prepared.horizon);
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
  if (decision.kind === 'aborted')
    return decision.isLost === true ? RESULT_CODES.lost : RESULT_CODES.never;
  return decision.kind === 'applied' ? RESULT_CODES.applied : UNKNOWN_RESULT;
}
