// Builds and encodes the contents of a stage: the final record of each key of a transaction.
// coordinator/transactions/README.md describes the protocol.
//
// A stage is encoded like a record of the decision's key, so it has a checksum. Its version is the
// version at which the transaction would commit.

import { Buffer } from 'node:buffer';
import { NO_BYTES, toLatin1 } from '../../bytes.js';
import { leasedUntilMs } from '../../paxos/ballot-lease.js';
import { findFutureFloor } from '../../paxos/deduplication.js';
import { decodeExpectation } from '../../paxos/expectation.js';
import {
  buildInitialDedupTable,
  liveRecordOf,
  meetsExpectation,
  type PreparedState,
} from '../../paxos/linear-decision.js';
import { HORIZON_BYTES } from '../../records/horizon.js';
import {
  changedVersionOf,
  decodeRecord,
  encodeRecord,
  fillHeader,
  hasIntent,
  HEADER_BYTES,
  isLeased,
  VERSION_OFFSET,
} from '../../records/record.js';
import { compareBytesAt, VERSION_BYTES, type Version } from '../../records/version.js';
import { joinList, ListReader } from '../byte-lists.js';
import {
  asPut,
  expiryOfWrite,
  MAX_TRANSACTION_KEYS,
  type TransactionItem,
} from '../transaction.js';

/**
 * The feature flag of nodes that can store stages, which earlier releases cannot read from disk.
 */
export const STAGED_COMMITS_FEATURE = 'staged-commits';

/**
 * One key of a stage. A replica votes for the stage only if its own record of the key is no newer
 * than `base`, and its own horizon no higher than `horizon`.
 */
export interface StagedWrite {
  readonly key: Uint8Array;
  /** The header of the key's record as the coordinator read it. Empty if there was no record. */
  readonly base: Uint8Array;
  /** The tombstone GC horizon of the replica from which `base` was read. Empty if it has none. */
  readonly horizon: Uint8Array;
  /** The key's record after the commit. It has the same version as the stage. */
  readonly record: Uint8Array;
}

export interface StageBody {
  readonly coordinatorId: string;
  readonly writes: readonly StagedWrite[];
}

/** After the header comes a list: the coordinator's id, and then four fields for each write. */
export function encodeStage(
  decisionKey: Uint8Array,
  version: Version,
  { coordinatorId, writes }: StageBody,
): Uint8Array {
  const fields: Uint8Array[] = [Buffer.from(coordinatorId, 'latin1')];
  for (const { key, base, horizon, record } of writes) fields.push(key, base, horizon, record);
  return fillHeader(decisionKey, version, joinList(fields, HEADER_BYTES));
}

/** Returns undefined if the stage is malformed. The fields share their memory with `stage`. */
export function decodeStage(stage: Uint8Array): StageBody | undefined {
  const fields = new ListReader(stage, HEADER_BYTES);
  const coordinator = fields.next();
  if (coordinator === undefined) return undefined;
  const writes: StagedWrite[] = [];
  while (!fields.isAtEnd) {
    const key = fields.next();
    const base = fields.next();
    const horizon = fields.next();
    const record = fields.next();
    if (!key || !base || !horizon || !record) return undefined;
    if (writes.length === MAX_TRANSACTION_KEYS) return undefined;
    if (base.length !== 0 && base.length !== HEADER_BYTES) return undefined;
    if (horizon.length !== 0 && horizon.length !== HORIZON_BYTES) return undefined;
    if (record.length < HEADER_BYTES || !haveSameVersion(record, stage)) return undefined;
    writes.push({ key, base, horizon, record });
  }
  return { coordinatorId: toLatin1(coordinator), writes };
}

/** Compares the versions in the headers of two records or stages. */
export function haveSameVersion(a: Uint8Array, b: Uint8Array): boolean {
  return compareBytesAt(a, VERSION_OFFSET, b, VERSION_OFFSET, VERSION_BYTES) === 0;
}

/**
 * Evaluates the item's check against a record. An item without a check passes. `unknown` means that
 * only a Paxos round can give the result, for example because an intent locks the key.
 */
export function evaluateCheck(
  { expect }: TransactionItem,
  record: Uint8Array | undefined,
  nowMs: number,
): 'passed' | 'failed' | 'unknown' {
  const expectation = decodeExpectation(expect);
  if (expectation === undefined) return 'passed';
  // The response to a failed check must contain the key's record. If there is none, a Paxos round
  // has to create a tombstone for that purpose.
  if (record === undefined) return expectation.kind === 'absent' ? 'passed' : 'unknown';
  if (hasIntent(record)) return 'unknown';
  const live = liveRecordOf(decodeRecord(record), nowMs);
  return meetsExpectation(live, changedVersionOf(record), expectation) ? 'passed' : 'failed';
}

/**
 * Builds a key's record as it will be after the commit. A key that is only checked or read keeps
 * its value, but gets the commit's version too, so that no older write can change it afterwards.
 *
 * The last argument has the type of a Paxos prepare's result, although no prepare has run: `record`
 * and `horizon` come from the coordinator's own replica, and `ballot` is the commit's version.
 *
 * Returns undefined if the check fails, or if the key needs a Paxos round because it has an intent,
 * a ballot lease, or versions from a wrong clock.
 */
export function buildStagedRecord(
  { key, expect, write }: TransactionItem,
  transactionId: Version,
  { record, horizon, ballot: version, nowMs, maxAcceptedWallMs }: PreparedState,
): Uint8Array | undefined {
  if (record !== undefined && hasIntent(record)) return undefined;
  // A ballot lease reserves the key's versions up to the lease's end, so the commit would need a
  // later version. That version would be ahead of the clock, and would shadow later plain writes.
  if (record !== undefined && isLeased(record) && version.wallMs < leasedUntilMs(record))
    return undefined;
  const current = record && decodeRecord(record);
  const dedupTable = buildInitialDedupTable(current, horizon);
  // A wrong clock has been at work if the commit's version, or the floor of the key's deduplication
  // table, is in the future.
  if (version.wallMs > maxAcceptedWallMs) return undefined;
  if (findFutureFloor(dedupTable, nowMs, maxAcceptedWallMs - nowMs)) return undefined;

  const before = liveRecordOf(current, nowMs);
  // The version of the value's last change. An absent key counts as deleted at the horizon.
  const changed = current?.changed ?? current?.version ?? horizon;
  const expectation = decodeExpectation(expect);
  if (expectation && !meetsExpectation(before, changed, expectation)) return undefined;

  const put = asPut(write);
  const expiresAtMs = write && expiryOfWrite(write, transactionId);
  const written = put && { version, tombstone: false, value: put.value, expiresAtMs };
  // `after` is undefined if the key is absent, is deleted, or gets a value that has already
  // expired.
  const after = write === undefined ? before : liveRecordOf(written, nowMs);
  return encodeRecord(key, {
    version,
    changed: write === undefined ? changed : version,
    tombstone: after === undefined,
    expiresAtMs: after?.expiresAtMs,
    value: after?.value ?? NO_BYTES,
    dedupTable,
  });
}
