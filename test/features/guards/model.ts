import { RESULT_CODES, encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { liveRecordOf } from '../../../src/core/paxos/linear-decision.js';
import { PrepareTally } from '../../../src/core/paxos/round-tally.js';
import { countSlots, hasSlot, slotBit, type Slots } from '../../../src/core/quorums/slots.js';
import { horizonVersion } from '../../../src/core/records/horizon.js';
import {
  compareRecords,
  decodeRecord,
  encodeRecord,
  hasIntent,
} from '../../../src/core/records/record.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { encodeIntent, withMissedIntent } from '../../../src/core/transactions/intents/intent.js';
import { decideWithIntents } from '../../../src/core/transactions/intents/proposals.js';
import { exploreStates, type Exploration, type StateModel } from '../../support/state-explorer.js';
import * as real from './model-replica.js';
import {
  EMPTY,
  horizonOf,
  HORIZON_MS,
  intern,
  KEY,
  recordOf,
  versionAt,
  type Guard,
  type Omitted,
  type Replica,
} from './model-replica.js';

/*
 * A model of guarded accepts on three replicas of one key. It visits every order of events, and the
 * replicas and proposers decide with the code of src.
 *
 * - Proposer `a` runs a guarded round on replica 0. Proposer `b` runs a guarded or an ordinary round
 *   on replica 1. Each appends its name to the value.
 * - A plain write replaces the value by `w`.
 * - Each call may be delayed for any time, or lost. A response arrives at once. A delay would only
 *   postpone an acknowledgement, or calls that may be delayed anyway.
 * - One replica may lose its disk. It then lists the promises and copies the record of each other
 *   replica, in separate steps.
 *
 * In the model of a commit, the key holds a decision. The plain write stands for the first ballot,
 * which commits and needs no prepare, and `b` tries to abort. Once replica 0 has accepted the commit,
 * it sends the transaction's value to the others, guarded by that decision.
 */

const SLOTS = [0, 1, 2];
const MAJORITIES = [
  [0, 1],
  [0, 2],
  [1, 2],
];
/** The proposers' clock. It is behind, so that they see a value that the horizon hides. */
const NOW_MS = 2;

export interface Setup {
  /** What the replicas hold at first. A number is the replica that has missed an intent. */
  readonly start: 'nothing' | 'an expiring value' | 'no decision' | number;
  /** The wall times of the plain write and of the two ballots. */
  readonly times: { readonly w: number; readonly a: number; readonly b: number };
  readonly omitted?: Omitted | undefined;
}

/** A plain write or a proposal. */
interface Write {
  /** 0 until it is proposed. */
  readonly record: number;
  /** The replicas that may yet receive it without a guard. */
  readonly inFlight: Slots;
  /** By replica: a guarded accept in flight. */
  readonly guards: readonly (Guard | null)[];
  /** The near replica, which gets the record only after a guard has held. */
  readonly withheld: Slots;
  readonly storedBy: Slots;
  /** Whether a replica stored the write and then lost its disk, and its response still counts. */
  readonly hasOldAnswer: boolean;
  readonly isAcknowledged: boolean;
  /** Whether it began after a majority had dropped the expiring value, so that reads missed it. */
  readonly isAfterExpiry: boolean;
}

interface State {
  readonly replicas: readonly Replica[];
  /** The plain write, and the proposals of `a` and `b`. */
  readonly writes: readonly Write[];
  /**
   * Set while the ordinary round of `b` has the promise of its own replica, and waits for a second.
   */
  readonly promise: { readonly own: Replica; readonly isAfterExpiry: boolean } | null;
  /** The replica that has lost its disk, or -1. */
  readonly lost: number;
  /**
   * By source, what the rebuild has read: 0 for nothing, 1 for its promises, 2 for its record too.
   */
  readonly copied: readonly number[];
  /** By replica: a guarded value of the transaction in flight. Null until they are sent. */
  readonly values: readonly (Guard | null)[] | null;
  readonly isValueStored: boolean;
}

type Step = readonly [event: string, next: State];

const NO_GUARDS = [null, null, null];
const UNSENT: Write = {
  record: 0,
  inFlight: 0,
  guards: NO_GUARDS,
  withheld: 0,
  storedBy: 0,
  hasOldAnswer: false,
  isAcknowledged: false,
  isAfterExpiry: false,
};
const NAMES = ['w', 'a', 'b'] as const;

/** Caches a pure function of the model's plain data. */
function cached<Given extends unknown[], Result>(
  compute: (...given: Given) => Result,
): (...given: Given) => Result {
  const results = new Map<string, Result>();
  return (...given) => {
    const name = JSON.stringify(given);
    if (!results.has(name)) results.set(name, compute(...given));
    return results.get(name) as Result;
  };
}

const accept = cached(real.accept);
const prepare = cached(real.prepare);
const completesDecision = cached(real.completesDecision);

/** What a round learns from the promises of these replicas. */
const learn = cached((promised: readonly Replica[]) => {
  const tally = new PrepareTally(2);
  for (const [slot, replica] of promised.entries()) {
    tally.recordSent(slot);
    tally.recordPromise(slot, recordOf(replica.record), horizonOf(replica));
  }
  const record = withMissedIntent(KEY, tally.record, tally.records);
  const fields = record && decodeRecord(record);
  const text = Buffer.from(liveRecordOf(fields, NOW_MS)?.value ?? []).toString();
  return { base: intern(tally.record), record, horizon: tally.horizon, text };
});

/** The record that a proposer makes of these promises, or 0 if an intent blocks it. */
const propose = cached((promised: readonly Replica[], name: string, wallMs: number): number => {
  const { record, horizon, text } = learn(promised);
  const next = { value: Buffer.from(text + name) };
  const id = { ...versionAt(wallMs), writerLo: 0 };
  const request = { key: KEY, id, change: { kind: 'write', next } } as const;
  const ballot = versionAt(wallMs);
  const prepared = {
    record,
    horizon: horizonVersion(horizon),
    ballot,
    nowMs: NOW_MS,
    maxAcceptedWallMs: 99,
  };
  const proposal = decideWithIntents(request, prepared, undefined, undefined);
  return proposal.kind === 'propose' ? intern(proposal.record) : 0;
});

class Model implements StateModel<State> {
  constructor(private readonly setup: Setup) {}

  get first(): State {
    const { start, times } = this.setup;
    const plain = { version: versionAt(times.w), tombstone: false, value: Buffer.from('w') };
    const write = { ...UNSENT, record: intern(encodeRecord(KEY, plain)), inFlight: 0b111 };
    const record = intern(firstRecord(start));
    return {
      replicas: SLOTS.map((slot) => (slot === start ? EMPTY : { ...EMPTY, record })),
      writes: [write, UNSENT, UNSENT],
      promise: null,
      lost: -1,
      copied: [0, 0, 0],
      values: null,
      isValueStored: false,
    };
  }

  serialize(state: State): string {
    return JSON.stringify(state);
  }

  *steps(state: State): Generator<Step> {
    const { start } = this.setup;
    if (start === 'no decision') yield* this.#resolve(state);
    else yield* this.#guardedRound(state, 1);
    yield* this.#guardedRound(state, 2);
    yield* this.#ordinaryRound(state);
    for (const slot of SLOTS.filter((one) => serves(state, one))) {
      for (const index of NAMES.keys()) yield* this.#deliver(state, index, slot);
      const replica = state.replicas[slot] as Replica;
      // A horizon is committed only if the replicas are equal, so this initial state loses no disk.
      if (start !== 'an expiring value') yield* loseDisk(state, slot);
      else if (!replica.hasHorizon)
        yield [
          `${slot} commits the horizon`,
          withReplica(state, slot, real.commitHorizon(replica)),
        ];
      yield* rebuildFrom(state, slot);
    }
  }

  /** Says what is wrong with the value that a new round would find on some majority. */
  violation(state: State): string | undefined {
    const { start, times } = this.setup;
    for (const majority of MAJORITIES) {
      if (!majority.every((slot) => serves(state, slot))) continue;
      const { record, text } = learn(majority.map((slot) => state.replicas[slot] as Replica));
      if (typeof start === 'number' && !(record && hasIntent(record))) return 'an intent is lost';
      if (state.isValueStored && !text.startsWith('w')) return 'a value is stored without a commit';
      if (start === 'no decision') continue;
      for (const [index, name] of NAMES.entries()) {
        const { isAcknowledged, isAfterExpiry } = state.writes[index] as Write;
        if (!isAcknowledged) continue;
        const isReplaced = text.startsWith('w') && times.w > times[name];
        if (!text.includes(name) && !isReplaced) return `the acknowledged write ${name} is lost`;
        if (isAfterExpiry && text.startsWith(`x${name}`)) return 'an expired value has returned';
      }
    }
    return undefined;
  }

  /** Starts the guarded round of `a` (index 1) or `b` (index 2). */
  *#guardedRound(state: State, index: number): Generator<Step> {
    const { times, omitted } = this.setup;
    const [own, name] = [index - 1, NAMES[index] as 'a' | 'b'];
    if (!mayBegin(state, index)) return;
    const before = state.replicas[own] as Replica;
    const promised = prepare(before, times[name]);
    const record = promised ? propose([promised], name, times[name]) : 0;
    if (promised === undefined || record === 0) return;
    const guard = { base: learn([promised]).base, hasHorizon: promised.hasHorizon };
    const isEager = omitted === 'the near replica waits for a guard to hold';
    const write = {
      ...UNSENT,
      record,
      guards: guardsFrom(state, own, guard),
      [isEager ? 'inFlight' : 'withheld']: slotBit(own),
      isAfterExpiry: hasExpired(state),
    };
    const next =
      omitted === 'the near replica votes first' ? state : withReplica(state, own, promised);
    yield [`${name} sends guarded accepts`, { ...next, writes: state.writes.with(index, write) }];
  }

  /** Collects one promise for the ordinary round of `b`, and proposes after the second. */
  *#ordinaryRound(state: State): Generator<Step> {
    const { b: wallMs } = this.setup.times;
    const { promise } = state;
    for (const slot of promise === null ? (mayBegin(state, 2) ? [1] : []) : [0, 2]) {
      const promised = serves(state, slot) && prepare(state.replicas[slot] as Replica, wallMs);
      if (!promised) continue;
      const [event, next] = [`${slot} promises b`, withReplica(state, slot, promised)];
      if (promise === null) {
        yield [event, { ...next, promise: { own: promised, isAfterExpiry: hasExpired(state) } }];
        continue;
      }
      const record = propose([promise.own, promised], 'b', wallMs);
      const write = { ...UNSENT, record, inFlight: 0b111, isAfterExpiry: promise.isAfterExpiry };
      if (record !== 0)
        yield [event, { ...next, promise: null, writes: state.writes.with(2, write) }];
    }
  }

  /** Delivers one of the three writes to a replica. */
  *#deliver(state: State, index: number, slot: number): Generator<Step> {
    const sent = state.writes[index] as Write;
    const guard = sent.guards[slot] ?? undefined;
    if (guard === undefined && !hasSlot(sent.inFlight, slot)) return;
    const before = state.replicas[slot] as Replica;
    // A refusal changes nothing, so it is the same as a call that is lost.
    const replica = accept(before, sent.record, guard, guard && this.setup.omitted);
    if (replica === undefined) return;
    // A source of the rebuild reports the new incarnation with its response. The response of the
    // old incarnation then no longer counts.
    const hasOldAnswer = sent.hasOldAnswer && slot !== state.lost && state.copied[slot] === 0;
    const storedBy = sent.storedBy | slotBit(slot);
    const write = {
      ...sent,
      inFlight: (sent.inFlight & ~slotBit(slot)) | sent.withheld,
      guards: sent.guards.with(slot, null),
      withheld: 0,
      storedBy,
      hasOldAnswer,
      isAcknowledged: sent.isAcknowledged || countSlots(storedBy) + Number(hasOldAnswer) >= 2,
    };
    const next = { ...withReplica(state, slot, replica), writes: state.writes.with(index, write) };
    yield [`${slot} stores ${NAMES[index]}`, next];
  }

  /** In the model of a commit: sends the guarded value, or lets a replica store it. */
  *#resolve(state: State): Generator<Step> {
    const { omitted } = this.setup;
    const { record, storedBy } = state.writes[0] as Write;
    const hasVoted = hasSlot(storedBy, 0) || omitted === 'the near replica votes first';
    if (state.values === null && hasVoted) {
      const values = guardsFrom(state, 0, { base: record, hasHorizon: false });
      yield ['0 sends guarded values', { ...state, values }];
    }
    for (const [slot, guard] of state.values?.entries() ?? []) {
      if (guard === null || !serves(state, slot)) continue;
      if (completesDecision(state.replicas[slot] as Replica, guard, omitted))
        yield [`${slot} stores the value`, { ...state, values: NO_GUARDS, isValueStored: true }];
    }
  }
}

function firstRecord(start: Setup['start']): Uint8Array | undefined {
  const version = versionAt(1);
  const fields = { version, tombstone: false, value: Buffer.from('x') };
  if (start === 'an expiring value')
    return encodeRecord(KEY, { ...fields, expiresAtMs: HORIZON_MS - 1 });
  if (typeof start !== 'number') return undefined;
  const terms = { decisionKey: KEY, attempt: '00'.repeat(8), startedWallMs: 1, write: undefined };
  const answered = { id: version, result: RESULT_CODES.applied, version };
  const dedupTable = encodeDedupTable(ZERO_VERSION, [answered]);
  return encodeRecord(KEY, { ...fields, dedupTable, intent: encodeIntent(terms, version) });
}

function withReplica(state: State, slot: number, replica: Replica): State {
  return { ...state, replicas: state.replicas.with(slot, replica) };
}

function serves({ lost, copied }: State, slot: number): boolean {
  return slot !== lost || copied.filter((read) => read === 2).length === 2;
}

function mayBegin(state: State, index: number): boolean {
  const isPreparing = index === 2 && state.promise !== null;
  return state.writes[index]?.record === 0 && !isPreparing && serves(state, index - 1);
}

function hasExpired({ replicas }: State): boolean {
  return replicas.filter(({ hasHorizon, record }) => hasHorizon && record === 0).length >= 2;
}

function guardsFrom(state: State, own: number, terms: Omit<Guard, 'seenCommit'>): (Guard | null)[] {
  return state.replicas.map(({ listings }, slot) =>
    slot === own ? null : { ...terms, seenCommit: listings },
  );
}

/** The process ends with the disk, so the round that runs there sends nothing more. */
function* loseDisk(state: State, slot: number): Generator<Step> {
  if (state.lost >= 0) return;
  const writes = state.writes.map((write, index) => ({
    ...write,
    withheld: index - 1 === slot ? 0 : write.withheld,
    storedBy: write.storedBy & ~slotBit(slot),
    hasOldAnswer: hasSlot(write.storedBy, slot),
  }));
  const promise = slot === 1 ? null : state.promise;
  yield [
    `${slot} loses its disk`,
    { ...withReplica(state, slot, EMPTY), writes, promise, lost: slot },
  ];
}

function* rebuildFrom(state: State, slot: number): Generator<Step> {
  const { lost } = state;
  const read = state.copied[slot] as number;
  if (lost < 0 || slot === lost || read === 2) return;
  const [source, target] = [state.replicas[slot], state.replicas[lost]] as [Replica, Replica];
  const next = { ...state, copied: state.copied.with(slot, read + 1) };
  if (read === 0) {
    const listed = withReplica(next, slot, { ...source, listings: source.listings + 1 });
    const promised = Math.max(source.promised, target.promised);
    yield [`${slot} lists its promises`, withReplica(listed, lost, { ...target, promised })];
    return;
  }
  const copied = { ...target, record: merge(source.record, target.record) };
  const rebuilt = serves(next, lost) ? real.adoptPromises(copied) : copied;
  yield [`${lost} copies the record of ${slot}`, withReplica(next, lost, rebuilt)];
}

const merge = cached((a: number, b: number): number => {
  const both = [recordOf(a), recordOf(b)].filter((record) => record !== undefined);
  return intern(withMissedIntent(KEY, both.toSorted(compareRecords).at(-1), both));
});

export function explore(setup: Setup): Exploration {
  return exploreStates(new Model(setup));
}
