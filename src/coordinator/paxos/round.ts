// One CASPaxos round on one key: the prepare and accept phases of a single ballot.
// `LinearOperation` creates a round for each attempt, and computes the record to propose. A "slot"
// is an index into the key's replica list, and `Slots` is a bit set of them.

import { NO_BYTES } from '../../core/bytes.js';
import { NO_HORIZON } from '../../core/records/horizon.js';
import { invariant } from '../../core/invariant.js';
import { AcceptTally, PrepareTally } from '../../core/paxos/round-tally.js';
import {
  compareRecords,
  haveSameHeader,
  headerOf,
  isIntact,
  VERSION_AT,
} from '../../core/records/record.js';
import { hasSlot, NO_SLOTS, slotBit, type Slots } from '../../core/quorums/slots.js';
import {
  compareBytesAt,
  encodeVersion,
  VERSION_BYTES,
  type Version,
} from '../../core/records/version.js';
import type { ApplyAnswer, PrepareAnswer, PrepareCall } from '../../io/messages/peer.js';
import { CORRUPT, isStored, mayHaveStored, type SlotAnswer } from '../answers.js';
import type { Context } from '../context.js';
import { discardEarlierIncarnations } from '../incarnations.js';
import { keepHints } from '../keep-hints.js';
import type { PeerState } from '../peer-state.js';
import type { Route } from '../routes.js';
import type { Target } from '../validation.js';
import { chooseNearReplicas, GuardedAccepts, type GuardedRound } from './guarded-accepts.js';
import type { AlmostChosen } from './linear-task.js';

/**
 * The callbacks through which a round reports to its request. Each phase has at most one result.
 */
export interface RoundEvents {
  /**
   * A promise has returned a record of this size. The request may leave the round if that exceeds
   * the memory limit.
   */
  onRecord(bytes: number): void;
  /** A majority has promised the ballot, or all near replicas of a guarded round have. */
  onPromised(): void;
  /** One replica less than a majority has the record on disk. */
  onAlmostChosen(): void;
  /** A majority has the record on disk. Called again for each further replica. */
  onChosen(): void;
  /**
   * No majority can be reached. `preemptedBy` is the highest version that preempted the round, if
   * any.
   */
  onQuorumMissed(by: Uint8Array | undefined): void;
}

/**
 * Runs one ballot on the replicas of one key. The round is itself the call object that is passed to
 * every replica, and core/paxos/round-tally.ts counts the responses. Responses that arrive after
 * the request has left the round still count for peer health and for hints.
 *
 * A *guarded* round saves a round trip. It collects one vote less than a majority, from the *near*
 * replicas (this node and others in its zone). Its accepts then carry a *guard*, a condition under
 * which the receiver casts the missing vote (core/paxos/guard.ts). {@link GuardedAccepts} sends
 * them.
 */
export class Round implements PrepareCall, GuardedRound {
  readonly source = 'accept';
  readonly horizon = NO_HORIZON;
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly placementVersion: number;
  readonly ballot: Uint8Array;
  /**
   * The header of `lastChosen`, or empty. A replica that holds this record omits it from its
   * promise.
   */
  readonly known: Uint8Array;
  readonly prepared: PrepareTally;
  readonly accepted: AcceptTally;
  /** The proposed record. */
  record: Uint8Array = NO_BYTES;
  /** For a lock's key: the longest time since its last change that a replica has reported, or 0. */
  lockAgeMs = 0;
  /** The responses in the current phase, by slot. */
  readonly answers: SlotAnswer[];
  /**
   * In 'left', no events are reported: the round is between its phases, or the request has left it.
   */
  #phase: 'prepare' | 'accept' | 'left' = 'prepare';
  /** The slots that the prepare phase has tried. */
  #asked: Slots = NO_SLOTS;
  /**
   * The slots that the current phase no longer waits for. Their responses still count if they
   * arrive.
   */
  #overdue: Slots = NO_SLOTS;
  /** When the last call was sent, by the clock of {@link Context.hedging}. */
  #waitsSinceMs = 0;
  /** The near replicas. There are none unless the round is guarded. */
  #near: Slots = NO_SLOTS;
  #guarded: GuardedAccepts | undefined;
  #wasChosen = false;
  #preparedMs = 0;
  #proposedMs = 0;
  readonly #route: Route;
  readonly #incarnationsVersion: number;

  constructor(
    private readonly context: Context,
    private readonly events: RoundEvents,
    { operation, keyHash, route }: Target,
    ballot: Version,
    /** The highest version for which a replica refused an earlier ballot; empty if none has. */
    readonly above: Uint8Array,
    /** The record that this coordinator chose last for the key, if it is cached. */
    private readonly last: Uint8Array | undefined,
  ) {
    const needed = route.quorum;
    this.#route = route;
    this.key = operation.key;
    this.keyHash = keyHash;
    this.deadlineMs = operation.deadlineMs;
    this.traceparent = operation.options.traceparent;
    this.placementVersion = route.placementVersion;
    this.ballot = encodeVersion(ballot);
    this.known = last === undefined ? NO_BYTES : headerOf(last);
    this.prepared = new PrepareTally(needed);
    this.accepted = new AcceptTally(needed, route.all);
    this.answers = route.peers.map(() => 'not-asked');
    this.#incarnationsVersion = context.incarnations.version;
  }

  /**
   * Whether the current phase has waited for an unresponsive replica. Its duration is then not a
   * valid round-trip sample.
   */
  get wasHedged(): boolean {
    return this.#overdue !== NO_SLOTS;
  }

  get isGuarded(): boolean {
    return this.#near !== NO_SLOTS;
  }

  /**
   * The responses to show in receipts and error messages. Until some replica has accepted, the near
   * replicas show their promise, because they would otherwise look unresponsive while their accept
   * is withheld.
   */
  get reportedAnswers(): readonly SlotAnswer[] {
    const { answers, prepared, accepted } = this;
    const awaitsGuard =
      this.#guarded !== undefined && prepared.answered > 0 && accepted.answered === 0;
    if (!awaitsGuard) return answers;
    return answers.map((answer, slot) =>
      hasSlot(this.#near, slot) && typeof answer === 'string' ? promiseOf(prepared.record) : answer,
    );
  }

  /**
   * Sends the prepare to the nearest majority, and to one more replica for each that does not
   * promise. If `mayGuard` is set and a guard saves time, it is sent only to the near replicas.
   */
  prepare(mayGuard: boolean): void {
    const { context } = this;
    this.#preparedMs = context.clock.monotonicMs();
    context.hedging.budget.deposit();
    if (mayGuard) this.#near = chooseNearReplicas(context, this.#route, this.#preparedMs);
    const count = this.prepared.needed - Number(this.isGuarded);
    for (let i = 0; i < count; i++) this.#askAnother();
    // If too few replicas can be called, no response will arrive to trigger this check.
    this.#checkPrepared();
  }

  /**
   * Hedges the prepare if a promise is overdue, and abandons a preempted round that has stalled.
   */
  onTick(nowMs: number): void {
    const isPreparing = this.#phase === 'prepare';
    // An accept goes to all replicas, so it cannot be hedged. Overdue accepts matter only if the
    // round was preempted, because it can then be retried.
    if (!isPreparing && (this.#phase === 'left' || this.accepted.preemptedBy === undefined)) return;
    const { hedging, counters } = this.context;
    const sinceMs = this.#waitsSinceMs;
    const { peers } = this.#route;
    for (let slot = 0; slot < peers.length; slot++) {
      if (this.answers[slot] !== 'pending' || hasSlot(this.#unexpected, slot)) continue;
      const peer = peers[slot] as PeerState;
      if (!hedging.isOverdue(peer, peer.writes, sinceMs, nowMs)) continue;
      this.#overdue |= slotBit(slot);
      if (isPreparing && this.isGuarded) this.#prepareMajority();
      if (!isPreparing || !this.#askAnother()) continue;
      counters.hedges++;
      break;
    }
    this.#giveUpIfStalled();
  }

  /**
   * Sends the accept to all replicas. If the record depends on a transaction's `decision` that is
   * not chosen yet, that decision guards the accepts.
   */
  propose(record: Uint8Array, decision?: AlmostChosen): void {
    // Replicas have promised exactly this ballot. A record with another version could hide what a
    // later round has chosen.
    invariant(
      compareBytesAt(record, VERSION_AT, this.ballot, 0, VERSION_BYTES) === 0,
      'a round was to propose a record that does not have its ballot',
    );
    invariant(this.record === NO_BYTES, 'one ballot would be used for two records');
    this.#phase = 'accept';
    this.record = record;
    const nowMs = this.context.clock.monotonicMs();
    this.#proposedMs = nowMs;
    this.#waitsSinceMs = this.context.hedging.runningMs(nowMs);
    this.#overdue = NO_SLOTS;
    const { peers } = this.#route;
    for (let slot = 0; slot < peers.length; slot++) {
      const obstacle = peers[slot]?.obstacle(nowMs);
      this.answers[slot] = obstacle ?? 'pending';
      if (obstacle === undefined) this.accepted.sent(slot);
    }
    if (this.accepted.verdict === 'missed') this.skip(this.#route.all);
    else if (decision !== undefined) this.#guardByDecision(decision);
    else if (this.isGuarded) this.#guardByPromises();
    else this.#sendToAll();
    this.#checkAccepted();
  }

  /**
   * For a round that proposes a transaction's decision: describes it, if exactly the near replicas
   * have accepted it.
   */
  describeAlmostChosen(): AlmostChosen | undefined {
    const { context, key, answers } = this;
    const route = this.#route;
    const slots = chooseNearReplicas(context, route, context.clock.monotonicMs());
    const matches = answers.every((answer, slot) => isStored(answer) === hasSlot(slots, slot));
    if (slots === NO_SLOTS || !matches) return undefined;
    const near = route.peers.filter((_, slot) => hasSlot(slots, slot));
    const incarnationsVersion = this.#incarnationsVersion;
    return { key, header: headerOf(this.record), route, near, incarnationsVersion };
  }

  /** Stops reporting events, because the request has completed or given up. */
  leave(): void {
    this.#phase = 'left';
  }

  onPrepared(slot: number, received: PrepareAnswer): void {
    const peer = this.#route.peers[slot] as PeerState;
    peer.answered(peer.writes, received, this.key.length, this.#preparedMs);
    if (this.#phase === 'prepare' && received.kind === 'promised')
      this.events.onRecord(received.record?.length ?? 0);
    if (this.#phase !== 'prepare') return;
    const answer = peer.local || this.#isUndamaged(received) ? received : CORRUPT;
    if (answer.kind === 'promised') {
      // A header in place of a record means that the replica still holds `lastChosen`.
      const record = answer.header === undefined ? answer.record : this.last;
      this.prepared.promised(slot, record, answer.horizon);
      this.answers[slot] = promiseOf(record);
    } else {
      this.answers[slot] = answer;
      const { promised } = answer;
      if (isVersion(promised)) this.prepared.preempted(slot, promised);
      else this.prepared.lost(slot);
    }
    this.#discardEarlierIncarnations();
    this.#checkPrepared();
  }

  onApplied(slot: number, answer: ApplyAnswer): void {
    const peer = this.#route.peers[slot] as PeerState;
    peer.answered(peer.writes, answer, this.#recordBytes, this.#proposedMs);
    this.count(slot, answer);
  }

  count(slot: number, answer: ApplyAnswer): void {
    invariant(this.answers[slot] === 'pending', 'a replica answered an accept twice, or unasked');
    this.answers[slot] = answer;
    const tally = this.accepted;
    switch (answer.kind) {
      case 'applied':
        tally.stored(slot);
        this.lockAgeMs = Math.max(this.lockAgeMs, answer.lockAgeMs ?? 0);
        break;
      // The replica kept its own record, which is either the proposed one or a newer one.
      case 'kept':
        if (compareRecords(answer.header, this.record) === 0) tally.stored(slot);
        else tally.preempted(slot, answer.header.subarray(VERSION_AT, VERSION_AT + VERSION_BYTES));
        break;
      case 'failed':
        tally.failed(slot);
        break;
      case 'refused':
        if (isVersion(answer.promised)) tally.preempted(slot, answer.promised);
        else tally.refused(slot);
        break;
      case 'unreachable':
        tally.refused(slot);
        break;
    }
    this.#discardEarlierIncarnations();
    this.#checkAccepted();
    if (tally.complete && this.#wasChosen) {
      keepHints(this.context, this.key, this.#route.peers, this.answers);
    }
  }

  skip(slots: Slots): void {
    for (let slot = 0; slot < this.answers.length; slot++) {
      if (!hasSlot(slots, slot) || this.answers[slot] !== 'pending') continue;
      this.answers[slot] = 'not-asked';
      this.accepted.refused(slot);
    }
  }

  get #recordBytes(): number {
    return this.key.length + this.record.length;
  }

  /**
   * The pending slots that the round does not wait for: they are overdue, or their accept is
   * withheld until a guard holds.
   */
  get #unexpected(): Slots {
    return this.#overdue | (this.#guarded?.withheld ?? NO_SLOTS);
  }

  #sendToAll(): void {
    const { peers } = this.#route;
    for (let slot = 0; slot < peers.length; slot++) {
      if (this.answers[slot] !== 'pending') continue;
      const peer = peers[slot] as PeerState;
      peer.sent(peer.writes, this.#proposedMs, this.#recordBytes);
      peer.peer.apply(this, slot);
    }
  }

  /** Sends accepts whose missing vote is a promise for this ballot. */
  #guardByPromises(): void {
    const { record, horizon } = this.prepared;
    // Only this node's replica has read the lock, so after a restart only it knows the lock's age.
    this.lockAgeMs = this.context.lockAges?.peek(this.key, this.record) ?? 0;
    this.#sendGuarded(undefined, record === undefined ? NO_BYTES : headerOf(record), horizon);
  }

  /** Sends accepts whose missing vote is the accept of a transaction's decision. */
  #guardByDecision({ key, header, near, incarnationsVersion }: AlmostChosen): void {
    const { incarnations, clock } = this.context;
    const { peers } = this.#route;
    // The votes of the near replicas count only under the same conditions as in their own round: no
    // replica has lost data, and the deadline has not passed.
    if (incarnations.version !== incarnationsVersion || clock.monotonicMs() >= this.deadlineMs)
      return this.skip(this.#route.all);
    for (const peer of near) {
      invariant(peers.includes(peer), 'a decision would guard a key that has other replicas');
      this.#near |= slotBit(peers.indexOf(peer));
    }
    this.#sendGuarded(key, header, NO_HORIZON);
  }

  #sendGuarded(decisionKey: Uint8Array | undefined, base: Uint8Array, horizon: Uint8Array): void {
    this.#guarded = new GuardedAccepts(this.context, this.#route.peers, this);
    this.#guarded.start(this.#near, { decisionKey, base, horizon });
  }

  /**
   * Turns a guarded round into an ordinary one, because a near replica has failed or is overdue.
   */
  #prepareMajority(): void {
    this.#near = NO_SLOTS;
    this.#askAnother();
  }

  #checkPrepared(): void {
    if (this.#phase !== 'prepare') return;
    if (this.isGuarded) {
      const { needed, answered, pending } = this.prepared;
      if (answered + pending < needed - 1) this.#prepareMajority();
      else {
        if (pending > 0) return;
        this.#phase = 'left';
        return this.events.onPromised();
      }
    }
    while (this.prepared.verdict === 'missed' && this.#askAnother());
    if (this.prepared.verdict === 'pending') return this.#giveUpIfStalled();
    const isPromised = this.prepared.verdict === 'promised';
    this.#phase = 'left';
    if (isPromised) this.events.onPromised();
    else this.events.onQuorumMissed(this.prepared.preemptedBy);
  }

  #checkAccepted(): void {
    const { verdict, preemptedBy } = this.accepted;
    if (verdict === 'met') this.#wasChosen = true;
    if (this.#phase !== 'accept') return;
    if (verdict === 'pending') {
      if (this.accepted.answered === this.accepted.needed - 1) this.events.onAlmostChosen();
      this.#giveUpIfStalled();
    } else if (verdict === 'met') this.events.onChosen();
    else {
      this.#phase = 'left';
      invariant(
        this.accepted.outcome !== 'none' || !this.answers.some(mayHaveStored),
        'a proposal that may be on disk would count as having no effect',
      );
      this.events.onQuorumMissed(preemptedBy);
    }
  }

  /**
   * Reports a missed quorum if the round was preempted and only unresponsive replicas are pending.
   * A preempted ballot could still win with those replicas, but they may never respond, so only a
   * higher ballot makes progress.
   */
  #giveUpIfStalled(): void {
    const { preemptedBy } = this.#phase === 'prepare' ? this.prepared : this.accepted;
    if (preemptedBy === undefined) return;
    const nowMs = this.context.clock.monotonicMs();
    const isExpected = (peer: PeerState, slot: number): boolean =>
      this.answers[slot] === 'pending' &&
      !hasSlot(this.#unexpected, slot) &&
      !peer.isAvoided(nowMs);
    if (this.#route.peers.some(isExpected)) return;
    this.#phase = 'left';
    this.events.onQuorumMissed(preemptedBy);
  }

  /** Sends the prepare to the next available replica. Returns false if none is left. */
  #askAnother(): boolean {
    const nowMs = this.context.clock.monotonicMs();
    for (const slot of this.#route.readOrder(nowMs)) {
      if (hasSlot(this.#asked, slot)) continue;
      this.#asked |= slotBit(slot);
      const peer = this.#route.peers[slot] as PeerState;
      const obstacle = peer.obstacle(nowMs);
      this.answers[slot] = obstacle ?? 'pending';
      if (obstacle !== undefined) continue;
      this.prepared.asked(slot);
      this.#waitsSinceMs = this.context.hedging.runningMs(nowMs);
      peer.sent(peer.writes, nowMs, this.key.length);
      peer.peer.prepare(this, slot);
      return true;
    }
    return false;
  }

  #discardEarlierIncarnations(): void {
    const { context, answers } = this;
    discardEarlierIncarnations(
      context.incarnations,
      this.#incarnationsVersion,
      this.#route.peers,
      answers,
      this,
    );
  }

  /** Removes the vote of a replica that has lost data since the round began. */
  discard(slot: number): void {
    if (this.#phase === 'prepare') this.prepared.lost(slot);
    this.accepted.discard(slot);
  }

  /**
   * Verifies a record that arrived over the network. Replicas only verify what they read from disk.
   */
  #isUndamaged(answer: PrepareAnswer): boolean {
    if (answer.kind !== 'promised') return true;
    const { record, header } = answer;
    if (header !== undefined) return haveSameHeader(header, this.known);
    return record === undefined || isIntact(this.keyHash, record);
  }
}

/**
 * Represents a promise as a read response, so that receipts can show which record the replica
 * holds.
 */
function promiseOf(record: Uint8Array | undefined): SlotAnswer {
  return record === undefined ? { kind: 'absent' } : { kind: 'found', header: record };
}

function isVersion(bytes: Uint8Array | undefined): bytes is Uint8Array {
  return bytes?.length === VERSION_BYTES;
}
