// Computes the record that a CASPaxos round proposes for a key that transactions use. The
// coordinator calls `decideWithIntents` between the round's prepare and accept phases. A
// transaction takes three steps, each of which is one round on one key:
//
// 1. `place` adds an intent to each of the transaction's keys.
// 2. `decide` stores the decision, commit or abort, under a separate key.
// 3. `resolve` applies each intent if the transaction committed, and drops it otherwise.

import { NO_BYTES } from '../../bytes.js';
import { findFutureFloor, recordRequest } from '../../paxos/deduplication.js';
import { RESULT_CODES } from '../../paxos/dedup-table.js';
import {
  decide,
  buildInitialDedupTable,
  meetsExpectation,
  liveRecordOf,
  type Expectation,
  type ForgottenRequest,
  type LinearRequest,
  type PreparedState,
  type Proposal,
} from '../../paxos/linear-decision.js';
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
 * What one Paxos round does for a transaction. The round runs as a LINEARIZABLE read, which returns
 * the chosen record. A `DecideStep` proposes the decision, under the decision's own key.
 */
export type TransactionStep =
  | PlaceStep
  /** Resolves an intent whose outcome is known, and keeps any other. */
  | { readonly kind: 'resolve' }
  /** Resolves any intent, aborting its transaction if necessary. */
  | { readonly kind: 'settle' }
  | DecideStep;

/** The round cannot propose anything until it knows the outcome of this intent. */
export interface BlockedByIntent {
  readonly kind: 'blocked';
  readonly intent: Intent;
}

/**
 * Computes what a round proposes. For a key without an intent, it mostly defers to {@link decide},
 * which computes the proposal for an ordinary read or write. A round that finds an intent does one
 * of three things:
 *
 * - If the intent's outcome is known, the round applies or drops the intent, and continues.
 * - If the round leaves the value unchanged, it keeps the intent in the record.
 * - Otherwise the round is blocked.
 *
 * As a result, whatever a transaction has checked stays true until its decision is chosen.
 *
 * `prepared` is what the prepare phase found. `step` is set if the round belongs to a transaction.
 * `resolved` has the outcomes (committed or aborted) that are known so far.
 */
export function decideWithIntents(
  request: LinearRequest,
  prepared: PreparedState,
  step: TransactionStep | undefined,
  resolved: ResolvedAttempts | undefined,
): Proposal | ForgottenRequest | BlockedByIntent {
  const { key, change } = request;
  const { record, ballot, nowMs } = prepared;
  if (step?.kind === 'decide') return toReadProposal(proposeDecision(key, step, prepared), ballot);
  // A majority has the transaction's stage, so the commit may have been acknowledged. Even a read
  // must then propose to commit, or its record could replace the decision, which has a lower
  // ballot.
  if (prepared.staged !== undefined) {
    const commit = { kind: 'decide', proposed: buildStagedDecision(prepared.staged) } as const;
    return toReadProposal(proposeDecision(key, commit, prepared), ballot);
  }

  const intent = decodeIntent(record);
  if (record === undefined || intent === undefined) {
    if (step?.kind !== 'place') return decide(request, prepared);
    return proposeSameValue(key, record && decodeRecord(record), prepared, step);
  }

  const outcome = resolved?.get(intent.attempt);
  if (outcome !== undefined && canResolveAt(ballot, outcome)) {
    const fields = resolveIntent(record, outcome, intent);
    const current = recordCommitIfInFuture(fields, intent, outcome, prepared);
    if (change.kind !== 'read') return decide(request, prepared, current);
    return proposeSameValue(key, current, prepared, step);
  }

  // Even a read can change the value. Its round rewrites the record, which would make a plain write
  // permanent, or turn an expired value into a tombstone.
  const wouldChangeValue = isPlainRecord(record) || isExpired(record, nowMs);
  if (wouldChangeValue || !canPassIntent(request, step)) return { kind: 'blocked', intent };
  return proposeSameValue(key, decodeRecord(record), prepared, step);
}

/** Whether a request can complete without knowing the outcome of an intent on its key. */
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
 * its intents with ballot 10, and skips the prepare phase. It would therefore overlook a round with
 * ballot 9 that had already applied the intent. So only ballots from 10 up may apply it.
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
 * Returns `fields`, with the commit added to the key's deduplication table if a wrong clock makes
 * that necessary.
 *
 * A delayed plain write normally compares versions to learn that the commit overwrote it. But a
 * wrong clock can push versions into the future, where they say nothing about the real order. The
 * delayed write then consults the table instead, so the commit must be listed there.
 */
function recordCommitIfInFuture(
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
  if (version.wallMs <= maxAcceptedWallMs && !findFutureFloor(table, nowMs, maxDriftMs))
    return fields;
  const entry = { id: readTransactionId(decisionKey), result: RESULT_CODES.applied, version };
  return { ...fields, dedupTable: recordRequest(table, entry, nowMs, maxDriftMs) };
}

/** Wraps a record as the proposal of a read, which has no result code of its own. */
function toReadProposal(record: Uint8Array, version: Version): Proposal {
  const result = { code: 0, version } as const;
  return { kind: 'propose', record, result, isChange: false, futureFloor: undefined };
}
