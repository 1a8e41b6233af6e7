import { NO_BYTES } from '../bytes.js';
import { floorAheadOf, remember } from '../paxos/answered-requests.js';
import { ANSWERED } from '../paxos/dedup-table.js';
import {
  decide,
  dedupTableOf,
  meets,
  presentOf,
  type Expectation,
  type Forgotten,
  type LinearRequest,
  type Prepared,
  type Proposal,
} from '../paxos/linear-decision.js';
import { isExpired } from '../records/expiry.js';
import { decodeRecord, encodeRecord, isPlainRecord, type RecordFields } from '../records/record.js';
import { compareVersions, type Version } from '../records/version.js';
import { idIn, proposeDecision, type Decide } from './decision.js';
import {
  encodeIntent,
  intentIn,
  resolveIntent,
  type Intent,
  type ResolvedAttempts,
} from './intent.js';

/** What a round does for a transaction. Its request is a read, answered with the chosen record. */
export type Step =
  /** Adds the intent, if the key holds what is expected. */
  | {
      readonly kind: 'place';
      readonly intent: Omit<Intent, 'placedAt'>;
      readonly expect: Expectation | undefined;
    }
  /** Resolves an intent whose outcome is known, and keeps any other. */
  | { readonly kind: 'resolve' }
  /** Resolves any intent, even if it must abort a transaction for that. */
  | { readonly kind: 'settle' }
  | Decide;

/** The round can propose nothing until it knows the outcome of this intent. */
export interface Blocked {
  readonly kind: 'blocked';
  readonly intent: Intent;
}

/**
 * {@link decide} for keys that transactions may use. A round that finds an intent either knows its
 * outcome, or changes nothing and keeps the intent. So what a transaction has checked stays true until
 * its decision is chosen.
 */
export function decideWithIntents(
  request: LinearRequest,
  prepared: Prepared,
  step: Step | undefined,
  resolved: ResolvedAttempts | undefined,
): Proposal | Forgotten | Blocked {
  const { key, change } = request;
  const { record, ballot, nowMs } = prepared;
  if (step?.kind === 'decide') return proposalOf(proposeDecision(key, step, prepared), ballot);
  const intent = intentIn(record);
  if (intent === undefined && step?.kind !== 'place') return decide(request, prepared);

  let held = record && decodeRecord(record);
  if (record !== undefined && intent !== undefined) {
    const committedAt = resolved?.get(intent.attempt);
    // No ballot below the version of a transaction may build on it. `Commits.resolve` relies on that.
    const isKnown = committedAt
      ? compareVersions(ballot, committedAt) >= 0
      : resolved?.has(intent.attempt) === true;
    if (isKnown)
      held = withAnswer(resolveIntent(record, committedAt), intent, committedAt, prepared);
    // Choosing a plain write or an expiry would change what the transaction has checked.
    else if (!onlyReads(request, step) || isPlainRecord(record) || isExpired(record, nowMs))
      return { kind: 'blocked', intent };
  }
  if (change.kind !== 'read') return decide(request, prepared, held);

  const present = presentOf(held, nowMs);
  const changed = held?.changed ?? held?.version ?? prepared.horizon;
  const isPlaced = step?.kind === 'place' && (!step.expect || meets(present, changed, step.expect));
  const proposed = encodeRecord(key, {
    version: ballot,
    changed,
    tombstone: present === undefined,
    expiresAtMs: present?.expiresAtMs,
    value: present?.value ?? NO_BYTES,
    dedupTable: dedupTableOf(held, prepared.horizon),
    intent: isPlaced ? encodeIntent(step.intent, ballot) : held?.intent,
  });
  return proposalOf(proposed, changed);
}

/** Whether a round may pass an intent whose outcome it does not know. */
export function onlyReads({ change }: LinearRequest, step: Step | undefined): boolean {
  return step ? step.kind === 'resolve' : change.kind === 'read';
}

/**
 * Normally versions show a late plain write that a transaction has replaced it. After a wrong
 * clock they don't, and the write checks the deduplication table. Only then is the transaction
 * listed there.
 */
function withAnswer(
  held: RecordFields,
  { decisionKey }: Intent,
  committedAt: Version | undefined,
  { horizon, nowMs, reachMs }: Prepared,
): RecordFields {
  if (committedAt === undefined || held.changed !== committedAt) return held;
  const table = dedupTableOf(held, horizon);
  if (committedAt.wallMs <= reachMs && !floorAheadOf(table, nowMs, reachMs - nowMs)) return held;
  const answered = { id: idIn(decisionKey), result: ANSWERED.applied, version: committedAt };
  return { ...held, dedupTable: remember(table, answered, nowMs, reachMs - nowMs) };
}

function proposalOf(record: Uint8Array, version: Version): Proposal {
  const result = { code: 0, version } as const;
  return { kind: 'propose', record, result, isChange: false, floorAhead: undefined };
}
