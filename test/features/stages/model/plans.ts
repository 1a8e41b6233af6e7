// The participants from which tests compose setups of the model (state.ts). They belong to
// transaction 0 unless noted. Versions are arbitrary, and only their order matters. They leave
// gaps, so that a test can put a competing write before, between or after the stages.

import {
  ABORTED,
  ID_BALLOT,
  UNDECIDED,
  type RoundPlan,
  type StagePlan,
  type WritePlan,
} from './state.js';

export const STAGE: StagePlan = { transaction: 0, coordinator: 0, version: 50 };
/** The same request, sent as fresh to another coordinator. Either may be sent first. */
export const RESENT: StagePlan = { transaction: 0, coordinator: 1, version: 60 };
/** The stage of transaction 1. */
export const RIVAL: StagePlan = { transaction: 1, coordinator: 1, version: 60 };

// Competing writes of the key.
export const plain = (version: number): WritePlan => ({ kind: 'plain', version });
export const cas = (version: number): WritePlan => ({ kind: 'compare-and-set', version });
export const intent = (version: number, transaction = 0): WritePlan => ({
  kind: 'intent',
  version,
  transaction,
});
/** The attempt with intents that follows a stage which a majority has refused. */
export const fallback = (version: number): WritePlan => ({
  kind: 'intent',
  version,
  transaction: 0,
  isFallback: true,
});
/** A write that takes a ballot lease, and one that uses it just before its end. */
export const leased = (first: number, second: number): WritePlan[] => [
  { kind: 'compare-and-set', version: first, leasedUntil: second + 2 },
  { kind: 'under lease', version: second },
];

/** A round on the decision that tries to abort, as a recovery does. */
export const abort = (ballot: number, transaction = 0): RoundPlan => ({
  transaction,
  ballot,
  wants: ABORTED,
});
/** A round that only reads the decision. */
export const lookup = (ballot: number): RoundPlan => ({ transaction: 0, ballot, wants: UNDECIDED });
/** A round that tries to commit the attempt with this version. */
export const commit = (version: number, ballot: number): RoundPlan => ({
  transaction: 0,
  ballot,
  wants: version,
});
/** Like `commit`, but with the transaction id as its ballot, and so without a prepare. */
export const commitAtId = (version: number, transaction = 0): RoundPlan => ({
  transaction,
  ballot: ID_BALLOT,
  wants: version,
});
/** Makes the round a guarded one, in which only the replica `near` promises first. */
export const guarded = (round: RoundPlan, near: number): RoundPlan => ({ ...round, near });
/** Makes the round behave as in release 0.9.0. */
export const legacy = (round: RoundPlan): RoundPlan => ({ ...round, isLegacy: true });
