// Computes the record that a CASPaxos round proposes for a key that transactions use. The
// coordinator calls `decideWithIntents` between the round's prepare and accept phases. A
// transaction takes three steps, each of which is one round per key:
//
// 1. `place` adds an intent to each of the transaction's keys.
// 2. `decide` stores the decision, commit or abort, under a separate key: the *decision key*.
// 3. `resolve` applies each intent if the transaction committed, and drops it otherwise.
//
// A fourth kind of step, `settle`, removes the intent of a transaction that was abandoned.
//
// A transaction may instead commit without intents. Each replica then stores the whole transaction
// as a *stage*, and the client can be told of the commit before any replica has stored the
// decision. Stages matter here only to a round on the decision key that runs in that interval.

import { NO_BYTES } from '../../bytes.js';
import { findFutureFloor, recordRequest } from '../../paxos/deduplication.js';
import { RESULT_CODES, UNKNOWN_RESULT } from '../../paxos/dedup-table.js';
import {
  decide as proposeReadOrWrite,
  buildInitialDedupTable,
  meetsExpectation,
  liveRecordOf,
  type Expectation,
  type ForgottenRequest,
  type LinearRequest,
  type PreparedState,
  type Proposal,
} from '../../paxos/linear-decision.js';
import { applyMissedWrite } from '../../paxos/missed-write.js';
import { isExpired } from '../../records/expiry.js';
import {
  decodeRecord,
  encodeRecord,
  isPlainRecord,
  type RecordFields,
} from '../../records/record.js';
import { compareVersions, type Version } from '../../records/version.js';
import {
  readTransactionId,
  proposeDecision,
  buildStagedDecision,
  type DecideStep,
} from '../decision.js';
import {
  encodeIntent,
  decodeIntent,
  resolveIntent,
  type AttemptOutcome,
  type Intent,
  type ResolvedAttempts,
} from './intent.js';

/** Adds an intent to the key, if the key holds what the transaction expects. */
interface PlaceStep {
  readonly kind: 'place';
  readonly intent: Omit<Intent, 'placedAt'>;
  readonly expect: Expectation | undefined;
}

/**
 * What one Paxos round does for a transaction. The round's request is always a LINEARIZABLE read.
 * In CASPaxos even a read stores the record again, and a step makes its change to that record.
 * Unlike a write, a read returns the chosen record, from which the caller learns the step's result.
 */
export type TransactionStep =
  | PlaceStep
  /** Resolves an intent whose outcome is known, and keeps any other. */
  | { readonly kind: 'resolve' }
  /** Resolves any intent, aborting its transaction if necessary. */
  | { readonly kind: 'settle' }
  /** Proposes a decision. The round's key is then the decision key. */
  | DecideStep;

/** The round cannot propose anything until it knows the outcome of this intent. */
export interface BlockedByIntent {
  readonly kind: 'blocked';
  readonly intent: Intent;
}

/**
 * Computes what a round proposes. An ordinary read or write of a key without an intent is left to
 * {@link proposeReadOrWrite}. A round that finds an intent does one of three things:
 *
 * - If the intent's outcome is known, the round applies or drops the intent, and continues.
 * - If the round leaves the value unchanged, it keeps the intent in the record.
 * - Otherwise the round is blocked.
 *
 * As a result, whatever a transaction has checked stays true until its decision is chosen.
 *
 * `prepared` is what the prepare phase found. `step` is set if the round belongs to a transaction.
 * `resolved` has the known outcomes (committed or aborted) of the attempts that placed intents.
 *
 * Only an ordinary write can return `ForgottenRequest`: the key no longer knows whether an earlier
 * try of that write took effect.
 */
export function decideWithIntents(
  request: LinearRequest,
  prepared: PreparedState,
  step: TransactionStep | undefined,
  resolved: ResolvedAttempts | undefined,
): Proposal | ForgottenRequest | BlockedByIntent {
  const { key, change } = request;
  const { record, missedWrite, ballot, nowMs } = prepared;

  // In the first two cases, `key` is a decision key, which never has an intent.
  if (step?.kind === 'decide') return toReadProposal(proposeDecision(key, step, prepared), ballot);
  // `staged` is set if a majority has the transaction's stage, so the client may have been told of
  // the commit. Even a read must then propose the commit. Otherwise it would store "no decision",
  // and its higher ballot could replace the commit.
  if (prepared.staged !== undefined) {
    const commit = { kind: 'decide', proposed: buildStagedDecision(prepared.staged) } as const;
    return toReadProposal(proposeDecision(key, commit, prepared), ballot);
  }

  const intent = decodeIntent(record);
  if (record === undefined || intent === undefined) {
    const current = record && applyMissedWrite(decodeRecord(record) as RecordFields, prepared);
    if (step?.kind !== 'place') return proposeReadOrWrite(request, prepared, current);
    return proposeSameValue(key, current, prepared, step);
  }

  const outcome = resolved?.get(intent.attempt);
  if (outcome !== undefined && canResolveAt(ballot, outcome)) {
    const fields = applyMissedWrite(resolveIntent(record, outcome, intent), prepared);
    const current = recordCommitIfClockWasWrong(fields, intent, outcome, prepared);
    if (change.kind !== 'read') return proposeReadOrWrite(request, prepared, current);
    return proposeSameValue(key, current, prepared, step);
  }

  // Every round stores its record on a majority. In these cases, even a read would thereby change the
  // value that the intent's transaction has checked:
  // - The record is a plain write, which a replica accepted because it had missed the intent.
  // - The value has expired, and the round would store a tombstone instead.
  // - The record misses a plain write, whose replica would refuse the old value.
  const wouldChangeValue =
    isPlainRecord(record) || isExpired(record, nowMs) || missedWrite !== undefined;
  if (wouldChangeValue || !canPassIntent(request, step)) return { kind: 'blocked', intent };
  return proposeSameValue(key, decodeRecord(record), prepared, step);
}

/**
 * Whether a request can complete without knowing the outcome of an intent on its key. An ordinary
 * read can, and so can a `resolve` step, which leaves the intents of other attempts alone.
 */
export function canPassIntent(
  { change }: LinearRequest,
  step: TransactionStep | undefined,
): boolean {
  return step ? step.kind === 'resolve' : change.kind === 'read';
}

/**
 * Whether a round with this ballot may apply or drop an intent. Dropping is always allowed.
 *
 * Ballots and commit versions are both versions. A coordinator that commits at version 10 applies
 * its intents with ballot 10, and skips the prepare phase. If a round with ballot 9 had already
 * applied the intent and changed the value again, that change would be overlooked and lost. So only
 * ballots from 10 up may apply the intent.
 */
function canResolveAt(ballot: Version, outcome: AttemptOutcome): boolean {
  return outcome.kind === 'aborted' || compareVersions(ballot, outcome.version) >= 0;
}

/** Proposes the current value again. A `place` step adds its intent if its check passes. */
function proposeSameValue(
  key: Uint8Array,
  current: RecordFields | undefined,
  { ballot, horizon, nowMs }: PreparedState,
  step: TransactionStep | undefined,
): Proposal {
  const liveRecord = liveRecordOf(current, nowMs);
  // `changed` is the version of the value's last change. A key without a record may have had a
  // tombstone that was dropped. It counts as deleted at `horizon`, the version up to which
  // tombstones are dropped.
  const changed = current?.changed ?? current?.version ?? horizon;
  const addsIntent =
    step?.kind === 'place' && (!step.expect || meetsExpectation(liveRecord, changed, step.expect));
  const proposed = encodeRecord(key, {
    version: ballot,
    changed,
    tombstone: liveRecord === undefined,
    expiresAtMs: liveRecord?.expiresAtMs,
    value: liveRecord?.value ?? NO_BYTES,
    dedupTable: buildInitialDedupTable(current, horizon),
    intent: addsIntent ? encodeIntent(step.intent, ballot) : current?.intent,
  });
  return toReadProposal(proposed, changed);
}

/**
 * Returns `fields`, the key's record after its intent was resolved. If a node whose clock is ahead
 * has written the key, this also adds the commit to the key's deduplication table.
 *
 * Suppose that a plain put is stamped at time 5, and a transaction with an id from time 7
 * overwrites it. A late attempt of the put must not bring the old value back. Normally that attempt
 * sees that the commit's version is above 5, and has no effect. But if a wrong clock has pushed the
 * key's versions to 99, every put is below them, even a new one. A round for the put then asks the
 * table instead whether a request from after time 5 has changed the key (`hasChangedAfter`). So the
 * table must have the transaction's id.
 */
function recordCommitIfClockWasWrong(
  fields: RecordFields,
  { decisionKey }: Intent,
  outcome: AttemptOutcome,
  { horizon, nowMs, maxAcceptedWallMs }: PreparedState,
): RecordFields {
  // `resolveIntent` sets `changed` to this very object if it applied a write, so `===` is enough.
  const hasWritten = outcome.kind === 'committed' && fields.changed === outcome.version;
  if (!hasWritten) return fields;
  const { version } = outcome;
  const table = buildInitialDedupTable(fields, horizon);
  const maxDriftMs = maxAcceptedWallMs - nowMs;
  const isCommitInFuture = version.wallMs > maxAcceptedWallMs;
  // The table's floor is the highest request id that it has evicted. If the floor is in the future,
  // every put is below it too, and a round for the put asks the table the same question.
  const isFloorInFuture = findFutureFloor(table, nowMs, maxDriftMs) !== undefined;
  if (!isCommitInFuture && !isFloorInFuture) return fields;
  const entry = { id: readTransactionId(decisionKey), result: RESULT_CODES.applied, version };
  return { ...fields, dedupTable: recordRequest(table, entry, nowMs, maxDriftMs) };
}

/**
 * Wraps a record as the proposal of a read, which reports `version` to its caller. The other fields
 * describe the result of a write, and stay empty.
 */
function toReadProposal(record: Uint8Array, version: Version): Proposal {
  const result = { code: UNKNOWN_RESULT, version } as const;
  return { kind: 'propose', record, result, isChange: false, futureFloor: undefined };
}
