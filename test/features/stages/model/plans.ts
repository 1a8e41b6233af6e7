// The participants from which tests compose setups. They belong to transaction 0 unless noted.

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

export const plain = (version: number): WritePlan => ({ kind: 'plain', version });
export const cas = (version: number): WritePlan => ({ kind: 'compare-and-set', version });
export const intent = (version: number, transaction = 0): WritePlan => ({
  kind: 'intent',
  version,
  transaction,
});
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

export const abort = (ballot: number, transaction = 0): RoundPlan => ({
  transaction,
  ballot,
  wants: ABORTED,
});
export const lookup = (ballot: number): RoundPlan => ({ transaction: 0, ballot, wants: UNDECIDED });
export const commit = (version: number, ballot: number): RoundPlan => ({
  transaction: 0,
  ballot,
  wants: version,
});
export const commitAtId = (version: number, transaction = 0): RoundPlan => ({
  transaction,
  ballot: ID_BALLOT,
  wants: version,
});
export const guarded = (round: RoundPlan, near: number): RoundPlan => ({ ...round, near });
export const legacy = (round: RoundPlan): RoundPlan => ({ ...round, isLegacy: true });
