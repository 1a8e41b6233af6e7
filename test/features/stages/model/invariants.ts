// What must never happen in any state of the model (model.ts). A value is represented by the
// version that wrote it.

import {
  chosenDecisions,
  hasCommitted,
  MAJORITY,
  newer,
  read,
  serves,
  supersedes,
} from './rules.js';
import type { State } from './state.js';

const VIOLATIONS = [
  ['two outcomes', hasTwoOutcomes],
  ['a commit after a drop', hasDroppedCommit],
  ['a dirty read', hasDirtyRead],
  ['a stale read', hasStaleRead],
  ['a lost update', hasLostUpdate],
  ['a false acknowledgment', hasFalseAcknowledgment],
] as const;

export type Violation = (typeof VIOLATIONS)[number][0];

export function violation(state: State): Violation | undefined {
  return VIOLATIONS.find(([, isViolated]) => isViolated(state))?.[0];
}

/** A transaction has both committed and aborted, or two of its attempts have committed. */
function hasTwoOutcomes(state: State): boolean {
  return [0, 1].some((transaction) => {
    const chosen = chosenDecisions(state, transaction);
    return chosen.some(({ outcome }) => outcome !== chosen[0]?.outcome);
  });
}

/**
 * A dropped stage has committed, although its client may have been told that nothing took effect.
 */
function hasDroppedCommit(state: State): boolean {
  return state.stages.some(
    ({ plan, phase }) => phase === 'dropped' && hasCommitted(state, plan.version),
  );
}

/** A replica stores or returns the value of a stage that has not committed. */
function hasDirtyRead(state: State): boolean {
  return state.stages.some(
    ({ plan: { version } }) =>
      !hasCommitted(state, version) &&
      state.replicas.some(
        (one) => one.record.value === version || read(state, one)?.value === version,
      ),
  );
}

/** Some majority would answer a read with a value from before a committed stage. */
function hasStaleRead(state: State): boolean {
  return state.stages.some(({ plan: { version } }) => {
    if (!hasCommitted(state, version)) return false;
    const answers = state.replicas.map((one) =>
      serves(state, one) ? read(state, one) : undefined,
    );
    return answers.some((answer, slot) => {
      // With three replicas, each majority is a replica and its successor.
      const other = answers[(slot + 1) % answers.length];
      return answer && other && newer(answer, other).value < version;
    });
  });
}

/** A write has taken effect between an update and the value on which that update was based. */
function hasLostUpdate(state: State): boolean {
  const updates = [...state.stages, ...state.writes.filter(({ plan }) => plan.kind !== 'plain')];
  const inEffect = new Set<number>();
  for (const { plan } of updates) if (hasCommitted(state, plan.version)) inEffect.add(plan.version);
  for (const { plan, phase } of state.writes)
    if (phase === 'chosen' && plan.kind !== 'intent') inEffect.add(plan.version);
  const baseOf = (version: number) =>
    updates.find(({ plan }) => plan.version === version)?.base.value ?? version;
  // A value that only a minority has stored takes effect when an update builds on it.
  for (const version of inEffect) inEffect.add(baseOf(version));
  const ordered = [...inEffect].sort((a, b) => a - b);
  return ordered.some((version, index) => baseOf(version) < (ordered[index - 1] ?? 0));
}

/** A majority would acknowledge a write as shadowed, although no replica stores anything as new. */
function hasFalseAcknowledgment(state: State): boolean {
  return state.writes.some(
    ({ plan: { version } }) =>
      state.replicas.every(({ record }) => record.ballot < version) &&
      state.replicas.filter((one) => supersedes(state, one, version)).length >= MAJORITY,
  );
}
