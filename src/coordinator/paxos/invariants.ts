// What a round must never propose. These checks compare a proposal with the record that it builds
// on, independently of the code that computed it. They run before any replica is sent the proposal.
//
// In a transaction, a `decide` step writes or deletes the decision, and a `resolve` step replaces
// an intent with the key's final value. `isThorough` is true only in tests, which also run the
// costly checks.

import { invariant, isThorough } from '../../core/invariant.js';
import { changedVersionOf, hasIntent } from '../../core/records/record.js';
import { compareVersions } from '../../core/records/version.js';
import { decodeDecision, isDecisionKey } from '../../core/transactions/decision.js';
import { decodeIntent, type ResolvedAttempts } from '../../core/transactions/intents/intent.js';
import type { TransactionStep } from '../../core/transactions/intents/proposals.js';
import type { StepOptions } from './linear-task.js';

/**
 * `found` is the record that the prepare phase found, and `proposed` is the record that would
 * replace it. `step` is set if the round belongs to a transaction. `resolved` lists the transaction
 * attempts whose outcome the request knows.
 */
export function assertMayPropose(
  key: Uint8Array,
  found: Uint8Array,
  proposed: Uint8Array,
  step: TransactionStep | undefined,
  resolved: ResolvedAttempts | undefined,
): void {
  // A decision never changes. Its deletion is exempt, because a rescue may have lost the original
  // decision since, and the deletion then restores it.
  const isDeciding = step?.kind === 'decide' && step.isDeletion !== true;
  if (isDeciding || (isThorough() && isDecisionKey(key))) assertSameDecision(key, found, proposed);
  // A `resolve` step must remove its intent. The decision is deleted after that step, so an intent
  // that remained would later count as aborted.
  const kept = step?.kind === 'resolve' ? decodeIntent(proposed) : undefined;
  invariant(
    kept === undefined || resolved?.has(kept.attempt) !== true,
    'an intent that stays in its record would count as resolved',
  );
  if (!isThorough()) return;

  const changeOrder = compareVersions(changedVersionOf(proposed), changedVersionOf(found));
  invariant(changeOrder >= 0, 'a change would get a version below that of the change before it');
  const intent = decodeIntent(found);
  if (intent === undefined) return;
  const outcome = resolved?.get(intent.attempt);
  if (outcome === undefined) {
    invariant(
      changeOrder === 0 && decodeIntent(proposed)?.attempt === intent.attempt,
      'a locked key would change before its transaction is decided',
    );
  } else if (outcome.kind === 'committed') {
    invariant(
      compareVersions(outcome.version, intent.placedAt) > 0,
      'an intent would be applied below the ballot that placed it',
    );
  }
}

function assertSameDecision(key: Uint8Array, found: Uint8Array, proposed: Uint8Array): void {
  const before = decodeDecision(key, found);
  // There is no decision yet, or it is no longer known. `applied` below means committed.
  if (before === undefined || before.kind === 'forgotten') return;
  const after = decodeDecision(key, proposed);
  invariant(
    before.kind === 'applied'
      ? after?.kind === 'applied' && compareVersions(after.version, before.version) === 0
      : after?.kind === 'aborted',
    'the decision of a transaction would change',
  );
}

/**
 * A step with a `firstBallot` skips the prepare phase. That is safe if no lower ballot can have
 * written the decision or resolved the intent, or if the step deletes a decision that is already
 * chosen (../transactions/README.md). `base` is the record that the step assumes instead.
 */
export function assertMaySkipPrepare({
  step,
  firstBallot,
  ballotMustExceed,
  base,
}: StepOptions): void {
  if (firstBallot === undefined) return;
  const isLowest = compareVersions(firstBallot, ballotMustExceed) === 0;
  invariant(
    step.kind === 'decide'
      ? isLowest || step.isDeletion === true
      : isLowest && step.kind === 'resolve' && base !== undefined && hasIntent(base),
    'a round would skip a prepare that could find another value',
  );
}
