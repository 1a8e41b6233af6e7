// Derives the reserved key of a transaction's decision, and encodes and decodes that record.
//
// 1. The coordinator proposes a decision in a Paxos round on that key (`proposeDecision`).
// 2. A commit's record lists the transaction's keys, until all of them have their new values.
// 3. The record is then deleted. Its tombstone still tells the outcome (`decodeDecision`). An abort
//    is stored as a tombstone from the start.
// 4. Tombstone GC drops the tombstone once the horizon has passed it. The outcome is then
//    forgotten.
//
// The outcome is stored in the record's deduplication table, because that table, unlike the value,
// survives in a tombstone.

import { Buffer } from 'node:buffer';
import { partitionOf } from '../cluster/placement.js';
import { lookUpRequest } from '../paxos/deduplication.js';
import { RESULT_CODES, encodeDedupTable, floorOf, UNKNOWN_RESULT } from '../paxos/dedup-table.js';
import type { PreparedState } from '../paxos/linear-decision.js';
import { hashKey } from '../cluster/key-groups.js';
import { findSuffix } from '../records/hash.js';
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
   * The transaction committed. `keys` are its keys, which may still lack their new values. Once
   * they all have them, the decision record is deleted, and its tombstone has an empty list.
   */
  | { readonly kind: 'applied'; readonly version: Version; readonly keys: readonly Uint8Array[] }
  /** `isLost` means that the transaction aborted because one of its conditions failed. */
  | { readonly kind: 'aborted'; readonly isLost?: boolean }
  /**
   * The horizon has passed the transaction's id (which is a version), so a decision may have been
   * dropped. Either the transaction was already applied to all its keys, or it never takes effect.
   */
  | { readonly kind: 'forgotten'; readonly horizon: Version };

export const ABORTED: Decision = { kind: 'aborted' };

/**
 * Whether this is a commit's tombstone. All keys have their new values by then, so it lists none.
 */
export function isDeletedCommit(decision: Decision): boolean {
  return decision.kind === 'applied' && decision.keys.length === 0;
}

/** The decision that commits a stage. It lists no keys, because the stage itself holds them. */
export function buildStagedDecision(version: Version): Decision {
  return { kind: 'applied', version, keys: [] };
}

/** The step of a Paxos round that proposes a decision, unless one is already chosen. */
export interface DecideStep {
  readonly kind: 'decide';
  readonly proposed: Decision;
  /** Set if `proposed` is the tombstone of a commit that is already chosen. */
  readonly isDeletion?: boolean;
  /**
   * The horizon when the transaction began. It is set only if wrong clocks had already pushed the
   * horizon above the transaction's id. The decision did not exist yet, so only a still higher
   * horizon can have dropped it.
   */
  readonly earlierHorizon?: Version | undefined;
}

const PREFIX = reservedKey('tx/');
const HASH_OFFSET = PREFIX.length + VERSION_BYTES;
// The hash and the counter have four bytes each.
const COUNTER_OFFSET = HASH_OFFSET + 4;

/**
 * Builds the key of a decision: the prefix, the transaction id, the hash of the transaction's first
 * key, and a counter. The counter is incremented until the whole key hashes to the partition of
 * that first key. So a decision needs no replicas beyond those of the transaction's keys.
 */
export function decisionKey(firstKey: Uint8Array, id: Version, keyGroups: boolean): Uint8Array {
  const firstHash = hashKey(firstKey, keyGroups);
  const key = Buffer.allocUnsafe(COUNTER_OFFSET + 4);
  key.set(PREFIX);
  writeVersion(id, key, PREFIX.length);
  writeU32(key, HASH_OFFSET, firstHash >>> 0);
  writeU32(key, COUNTER_OFFSET, findSuffix(key, partitionOf(firstHash)));
  return key;
}

export function isDecisionKey(key: Uint8Array): boolean {
  return (
    key.length === COUNTER_OFFSET + 4 && compareBytesAt(key, 0, PREFIX, 0, PREFIX.length) === 0
  );
}

/** The id of the transaction that is decided under this key. */
export function readTransactionId(key: Uint8Array): Version {
  return readVersion(key, PREFIX.length);
}

/**
 * Decodes a decision from the deduplication table's result for the transaction's id. Returns
 * undefined if the record holds no decision. For example, a Paxos read of the key stores a record
 * without one.
 */
export function decodeDecision(
  key: Uint8Array,
  record: Uint8Array | undefined,
): Decision | undefined {
  const fields = record && decodeRecord(record);
  if (fields?.dedupTable === undefined) return undefined;
  const lookup = lookUpRequest(fields.dedupTable, readTransactionId(key));
  if (lookup.kind !== 'recorded') return undefined;
  const { result, version } = lookup;
  if (result === UNKNOWN_RESULT) return { kind: 'forgotten', horizon: floorOf(fields.dedupTable) };
  if (result !== RESULT_CODES.applied)
    return { kind: 'aborted', isLost: result === RESULT_CODES.lost };
  return { kind: 'applied', version, keys: splitList(fields.value, MAX_TRANSACTION_KEYS) };
}

/**
 * Builds the record that a Paxos round proposes for a decision's key, given what its prepare phase
 * found. An existing decision is kept, unless the step deletes it.
 */
export function proposeDecision(
  key: Uint8Array,
  step: DecideStep,
  prepared: PreparedState,
): Uint8Array {
  const { record, ballot, staged } = prepared;
  const { proposed, earlierHorizon, isDeletion } = step;
  const id = readTransactionId(key);
  const stored = record && decodeRecord(record);
  // The version up to which a decision may have been dropped. The first of these that exists is
  // used:
  // - The floor of the stored deduplication table. An earlier round saved its horizon there
  //   (`encodeDecision`).
  // - The version of a stored record that has no such table.
  // - The horizon that the replicas reported in the prepare phase.
  const horizon = stored?.dedupTable
    ? floorOf(stored.dedupTable)
    : (stored?.version ?? prepared.horizon);
  // A horizon equal to the id counts too, because the decision of a staged commit is a tombstone
  // with the id as its version.
  const mayBeDropped = earlierHorizon
    ? compareVersions(horizon, earlierHorizon) > 0
    : compareVersions(horizon, id) >= 0;
  // A deletion replaces the stored decision. Any other proposal applies only if none is stored.
  let decision = isDeletion === true ? proposed : decodeDecision(key, record);
  // `staged` is set if a majority has the stage. The other replicas may have voted too, and the
  // commit may have been acknowledged, so the round must commit.
  decision ??= staged && buildStagedDecision(staged);
  decision ??= mayBeDropped ? { kind: 'forgotten', horizon } : proposed;
  // A stored `forgotten` can be too cautious. Example: n1 began the transaction and knows
  // `earlierHorizon`. n2 did not know it, saw a horizon above the id, and stored `forgotten`. n1
  // can tell that no commit was dropped, so it stores an abort.
  if (decision.kind === 'forgotten' && !mayBeDropped) decision = ABORTED;
  return encodeDecision(key, decision, ballot, horizon);
}

export function encodeDecision(
  key: Uint8Array,
  decision: Decision,
  ballot: Version,
  horizon: Version,
): Uint8Array {
  const id = readTransactionId(key);
  // Only a commit has a version and keys of its own.
  const { version = id, keys = [] } = decision.kind === 'applied' ? decision : {};
  return encodeRecord(key, {
    version: ballot,
    tombstone: keys.length === 0,
    dedupTable: encodeDedupTable(horizon, [{ id, result: toResultCode(decision), version }]),
    value: joinList(keys),
  });
}

/**
 * Returns the code by which the deduplication table stores a decision: `applied` for a commit,
 * `lost` for a failed condition, and `never` for any other abort.
 */
function toResultCode(decision: Decision): 0 | 1 | 2 | 3 {
  if (decision.kind === 'aborted')
    return decision.isLost === true ? RESULT_CODES.lost : RESULT_CODES.never;
  return decision.kind === 'applied' ? RESULT_CODES.applied : UNKNOWN_RESULT;
}
