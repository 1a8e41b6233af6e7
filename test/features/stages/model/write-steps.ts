// The model's steps that compete with a stage for its key: plain writes, CASPaxos rounds, intents
// and copies. state.ts explains steps and events, and `planted` conditions are false unless a test
// has planted that defect.

import { hasSlot } from '../../../../src/core/quorums/slots.js';
import { chosenDecisions, countAnswer, hasCommitted, isLocked, newer, planted } from './rules.js';
import {
  recordAt,
  type Event,
  type KeyRecord,
  type Replica,
  type Stage,
  type State,
  type Write,
  type WritePlan,
} from './state.js';

/** The gap between an intent's ballot and its commit version, in which a setup can put a write. */
const INTENT_BALLOT_GAP = 15;

function ballotOf({ kind, version }: WritePlan): number {
  return kind === 'intent' ? version - INTENT_BALLOT_GAP : version;
}

function proposalOf({ plan, base }: Write): KeyRecord {
  const record = recordAt(ballotOf(plan));
  if (plan.kind === 'intent') return { ...record, value: base.value, intent: plan.version };
  return plan.kind === 'compare-and-set'
    ? { ...record, leasedUntil: plan.leasedUntil ?? 0 }
    : record;
}

function writeAt(state: State, ballot: number): Write | undefined {
  return state.writes.find(({ plan }) => ballotOf(plan) === ballot);
}

/** Whether the replica's record, promise, ballot lease and intent all allow this ballot. */
function admits(state: State, { record, promised }: Replica, ballot: number): boolean {
  if (ballot <= record.ballot || ballot < promised) return false;
  const kind = writeAt(state, ballot)?.plan.kind;
  if (ballot < record.leasedUntil && kind !== 'under lease') return false;
  return record.intent === 0 || kind !== 'plain';
}

function store(state: State, replica: Replica, record: KeyRecord): void {
  replica.record = record;
  const write = writeAt(state, record.ballot);
  if (write?.phase === 'accepting') countAnswer(write, replica, 'chosen');
}

function mayPrepare(state: State, plan: WritePlan): boolean {
  if (plan.kind !== 'intent') return plan.kind === 'compare-and-set';
  if (!plan.isFallback || planted(state, 'a fallback starts while its stage can commit'))
    return true;
  return state.stages.some(
    (stage) => stage.plan.transaction === plan.transaction && stage.phase === 'dropped',
  );
}

/** Whether the record has an intent that may still commit. A round must wait for such an intent. */
function hasLiveIntent(state: State, { record }: Replica): boolean {
  const plan = writeAt(state, record.ballot)?.plan;
  if (plan?.kind !== 'intent') return false;
  return chosenDecisions(state, plan.transaction).every(({ outcome }) => outcome === record.intent);
}

export function promiseWrite(state: State, replica: Replica, write: Write): Event {
  if (write.phase !== 'preparing' || !mayPrepare(state, write.plan)) return;
  const ballot = ballotOf(write.plan);
  if (ballot === replica.promised || !admits(state, replica, ballot)) return;
  if (isLocked(state, replica, 'prepares pass a stage') || hasLiveIntent(state, replica)) return;
  replica.promised = ballot;
  write.base = newer(write.base, replica.record);
  countAnswer(write, replica, 'accepting');
  return `promises ballot ${ballot} for the key`;
}

export function proposeUnderLease(state: State, write: Write): Event {
  if (write.plan.kind !== 'under lease' || write.phase !== 'preparing') return;
  const previous = state.writes[state.writes.indexOf(write) - 1];
  if (previous?.phase !== 'chosen') return;
  write.base = proposalOf(previous);
  write.phase = 'accepting';
  return `write ${write.plan.version} is proposed without a prepare`;
}

export function acceptWrite(state: State, replica: Replica, write: Write): Event {
  const { kind, version } = write.plan;
  if (write.phase === 'preparing' || !admits(state, replica, ballotOf(write.plan))) return;
  if (
    isLocked(
      state,
      replica,
      kind === 'plain' ? 'plain writes pass a stage' : 'accepts pass a stage',
    )
  )
    return;
  store(state, replica, proposalOf(write));
  return `stores write ${version} (${kind})`;
}

/**
 * A replica that got the write's record from a rebuild counts as having accepted it, unless a
 * higher promise puts the record in doubt.
 */
export function confirmWrite(_state: State, replica: Replica, write: Write): Event {
  const ballot = ballotOf(write.plan);
  if (write.phase !== 'accepting' || replica.record.ballot !== ballot) return;
  if (ballot < replica.promised || hasSlot(write.answers, replica.slot)) return;
  countAnswer(write, replica, 'chosen');
  return `confirms write ${write.plan.version}`;
}

/** Resolves a committed intent, or brings a committed stage's record to a replica without it. */
export function storeCommitted(state: State, replica: Replica, { plan }: Stage | Write): Event {
  if (!admits(state, replica, plan.version) || !hasCommitted(state, plan.version)) return;
  if (isLocked(state, replica, 'accepts pass a stage')) return;
  replica.record = recordAt(plan.version);
  return `stores the committed record ${plan.version}`;
}

export function copyRecord(state: State, replica: Replica, { record, slot }: Replica): Event {
  if (!admits(state, replica, record.ballot) || isLocked(state, replica, 'copies pass a stage'))
    return;
  store(state, replica, record);
  return `copies record ${record.ballot} from n${slot}`;
}
