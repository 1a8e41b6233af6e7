// A *stage* is a whole transaction as one replica stores it until the decision. It is encoded as a
// record of the decision's key, with the commit's version, so it has a record's checksum.
// coordinator/transactions/README.md describes the protocol.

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

/** The feature of nodes that store stages. It changes the stored format. */
export const STAGED_COMMITS_FEATURE = 'staged-commits';

export interface StagedWrite {
  readonly key: Uint8Array;
  /** The header of the record on which the write builds. Empty if there is none. */
  readonly base: Uint8Array;
  /** The committed tombstone GC horizon of the replica from which the base was read. */
  readonly horizon: Uint8Array;
  /** The key's record after the commit. */
  readonly record: Uint8Array;
}

export interface StageBody {
  readonly coordinatorId: string;
  readonly writes: readonly StagedWrite[];
}

export function encodeStage(
  decisionKey: Uint8Array,
  version: Version,
  { coordinatorId, writes }: StageBody,
): Uint8Array {
  const fields: Uint8Array[] = [Buffer.from(coordinatorId, 'latin1')];
  for (const { key, base, horizon, record } of writes) fields.push(key, base, horizon, record);
  return fillHeader(decisionKey, version, joinList(fields, HEADER_BYTES));
}

/** Returns views of `stage`, or undefined if it is malformed. */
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

export function haveSameVersion(a: Uint8Array, b: Uint8Array): boolean {
  return compareBytesAt(a, VERSION_OFFSET, b, VERSION_OFFSET, VERSION_BYTES) === 0;
}

/** Evaluates the item's check, if it has one. Under an intent, the result is not known yet. */
export function evaluateCheck(
  { expect }: TransactionItem,
  record: Uint8Array | undefined,
  nowMs: number,
): 'passed' | 'failed' | 'unknown' {
  const expectation = decodeExpectation(expect);
  if (expectation === undefined) return 'passed';
  // A response names the failed check by its record, which only a Paxos round can create.
  if (record === undefined) return expectation.kind === 'absent' ? 'passed' : 'unknown';
  if (hasIntent(record)) return 'unknown';
  const live = liveRecordOf(decodeRecord(record), nowMs);
  return meetsExpectation(live, changedVersionOf(record), expectation) ? 'passed' : 'failed';
}

/**
 * Builds the record that placing and applying an intent would leave, with `ballot` as the commit's
 * version. A key that is only checked gets that version too, so that no older write can follow.
 *
 * Returns undefined if the check fails, or if the key needs a Paxos round: it has an intent, a
 * ballot lease, or versions from a wrong clock.
 */
export function buildStagedRecord(
  { key, expect, write }: TransactionItem,
  id: Version,
  { record, horizon, ballot: version, nowMs, maxAcceptedWallMs }: PreparedState,
): Uint8Array | undefined {
  if (record !== undefined && hasIntent(record)) return undefined;
  // A version above the lease would be ahead of the clock, and hide later plain writes.
  if (record !== undefined && isLeased(record) && version.wallMs < leasedUntilMs(record))
    return undefined;
  const current = record && decodeRecord(record);
  const dedupTable = buildInitialDedupTable(current, horizon);
  if (version.wallMs > maxAcceptedWallMs) return undefined;
  if (findFutureFloor(dedupTable, nowMs, maxAcceptedWallMs - nowMs)) return undefined;

  const before = liveRecordOf(current, nowMs);
  const changed = current?.changed ?? current?.version ?? horizon;
  const expectation = decodeExpectation(expect);
  if (expectation && !meetsExpectation(before, changed, expectation)) return undefined;

  const put = asPut(write);
  const expiresAtMs = write && expiryOfWrite(write, id);
  const written = put && { version, tombstone: false, value: put.value, expiresAtMs };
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
