// One CASPaxos round on one key: the prepare and accept phases of a single ballot.
// `LinearOperation` creates a round for each attempt, and drives it:
//
// 1. `prepare` asks the nearest majority for promises. They arrive at `onPrepared`.
// 2. `#advancePreparePhase` reports `onPromised` once there are enough.
// 3. The operation computes the new record, and `propose` sends it to all replicas. (An operation
//    that may skip the prepare phase starts here.)
// 4. The responses arrive at `onApplied`. `#advanceAcceptPhase` reports `onChosen` at a majority.
//
// Either phase may end in `onQuorumMissed` instead, for example if a higher ballot *preempts* this
// one. `Slots` is a bit set of slots.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import { NO_BYTES } from '../../core/bytes.js';
import { NO_HORIZON } from '../../core/records/horizon.js';
import { invariant } from '../../core/invariant.js';
import { TICK_MS } from '../../core/load/tuning.js';
import { RESTART_WAIT_MS } from '../../core/maintenance-timing.js';
import { AcceptTally, PrepareTally } from '../../core/paxos/round-tally.js';
import {
  changedVersionOf,
  compareRecords,
  haveSameHeader,
  headerOf,
  isIntact,
  VERSION_OFFSET,
} from '../../core/records/record.js';
import { countSlots, hasSlot, NO_SLOTS, slotBit, type Slots } from '../../core/quorums/slots.js';
import {
  compareBytesAt,
  encodeVersion,
  VERSION_BYTES,
  type Version,
} from '../../core/records/version.js';
import { decodeDecision } from '../../core/transactions/decision.js';
import type { ApplyResponse, PrepareResponse, PrepareCall } from '../../io/messages/peer.js';
import { CORRUPT_RESPONSE, isStored, mayHaveStored, type SlotResponse } from '../responses.js';
import type { CoordinatorContext } from '../context.js';
import { discardEarlierIncarnations } from '../peers/incarnations.js';
import { keepHints } from '../writes/keep-hints.js';
import type { PeerState } from '../peers/peer-state.js';
import type { Route } from '../peers/routes.js';
import type { RequestTarget } from '../validation.js';
import { chooseNearReplicas, GuardedAccepts, type GuardedRound } from './guarded-accepts.js';
import type { AlmostChosen } from './linear-task.js';

const NO_PREFERENCE: readonly Slots[] = [];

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
  /**
   * A majority has the record on disk. Called again for each further replica, and on each tick
   * after {@link Round.awaitsNearReplicas} has returned true.
   */
  onChosen(): void;
  /**
   * No majority can be reached. `preemptedBy` is the highest version that preempted the round, if
   * any.
   */
  onQuorumMissed(preemptedBy: Uint8Array | undefined): void;
}

/**
 * Runs one ballot on the replicas of one key. The round is itself the call object that is passed to
 * every replica, which reads its public fields and responds through `onPrepared` or `onApplied`.
 * Responses that arrive after the request has left the round still count for peer health, and for
 * hinted handoff.
 *
 * A *guarded* round saves a round trip. It collects one promise less than a majority, from the near
 * replicas. For example, with n1 as the coordinator:
 *
 * 1. Only n1 promises the ballot.
 * 2. {@link GuardedAccepts} sends the accept to n2 and n3 with a *guard*: "store this only if you
 *    can promise too, and your record would not have changed the proposal".
 * 3. n1's own accept is *withheld* until a guard has held on n2 or n3.
 */
export class Round implements PrepareCall, GuardedRound {
  /** Tells replicas that the record is a Paxos accept, and not a plain write or a repair. */
  readonly source = 'accept';
  /** Only repairs carry a tombstone GC horizon. */
  readonly horizon = NO_HORIZON;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly placementVersion: number;
  readonly ballot: Uint8Array;
  /**
   * The header of `lastChosen`, or empty. A replica that holds this record omits it from its
   * promise.
   */
  readonly known: Uint8Array;
  /** Counts the promises, and keeps the newest record among them. */
  readonly prepared: PrepareTally;
  /**
   * Counts the accepts. Its verdict is 'met' with a majority, and 'missed' once none is possible.
   */
  readonly accepted: AcceptTally;
  /** The proposed record. */
  record: Uint8Array = NO_BYTES;
  /** Which plain writes the accept may replace (core/paxos/missed-write.ts). */
  replacesUpTo: Uint8Array = NO_BYTES;
  /** For a lock's key: the longest time since its last change that a replica has reported, or 0. */
  lockAgeMs = 0;
  /** The responses in the current phase, by slot. */
  readonly responses: SlotResponse[];
  /**
   * The phase whose result the request is waiting for. 'left' means none, so no events are
   * reported: the round is between its phases, or the request has left it.
   */
  #phase: 'prepare' | 'accept' | 'left' = 'prepare';
  /** The slots that the prepare phase has tried. */
  #prepareSlots: Slots = NO_SLOTS;
  /**
   * The slots that the current phase no longer waits for. Their responses still count if they
   * arrive.
   */
  #overdue: Slots = NO_SLOTS;
  /**
   * When the last call was sent, by the clock `activeTimeMs`, which leaves out event loop stalls.
   */
  #lastCallMs = 0;
  /** The replicas that have refused the accept to defend a plain write. */
  #defenders: Slots = NO_SLOTS;
  /** The near replicas. There are none unless the round is guarded. */
  #near: Slots = NO_SLOTS;
  /** Groups of replicas that get the prepare, in this order, before all others. */
  #preferred: readonly Slots[] = NO_PREFERENCE;
  #guardedAccepts: GuardedAccepts | undefined;
  #wasChosen = false;
  /** When the chosen round began to wait for its near replicas, by the clock of `#lastCallMs`. */
  #nearWaitStartMs: number | undefined;
  #prepareSentAtMs = 0;
  #acceptSentAtMs = 0;
  readonly #route: Route;
  /**
   * The number of replica data losses that this node knew of when the round began. A replica that
   * loses data gets a new incarnation, and its earlier votes no longer count.
   */
  readonly #incarnationsVersion: number;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly events: RoundEvents,
    { operation, keyHash, route }: RequestTarget,
    ballot: Version,
    /**
     * The highest version that preempted an earlier round of the request, or empty. Replicas accept
     * a ballot just above it, even if that is far ahead of their clocks.
     */
    readonly above: Uint8Array,
    /** The record that this coordinator chose last for the key, if it is cached. */
    private readonly lastChosen: Uint8Array | undefined,
  ) {
    const needed = route.quorum;
    this.#route = route;
    this.key = operation.key;
    this.keyHash = keyHash;
    this.deadlineMs = operation.deadlineMs;
    this.traceparent = operation.options.traceparent;
    this.placementVersion = route.placementVersion;
    this.ballot = encodeVersion(ballot);
    this.known = lastChosen === undefined ? NO_BYTES : headerOf(lastChosen);
    this.prepared = new PrepareTally(needed);
    this.accepted = new AcceptTally(needed, route.all);
    this.responses = route.peers.map(() => 'not-asked');
    this.#incarnationsVersion = context.incarnations.version;
  }

  /**
   * Whether the current phase has had an overdue call. Its duration is then not a valid round-trip
   * sample.
   */
  get wasHedged(): boolean {
    return this.#overdue !== NO_SLOTS;
  }

  /**
   * Whom the next round must ask first, if a replica has defended a write against this one: the
   * defenders, to find their writes, and then the replicas that have not failed. One that cannot
   * store records would keep `replacesUpTo` low forever.
   */
  get nextPreference(): readonly Slots[] | undefined {
    if (this.#defenders === NO_SLOTS) return undefined;
    let working = NO_SLOTS;
    for (const [slot, response] of this.responses.entries())
      if (response === 'pending' || isStored(response)) working |= slotBit(slot);
    return [this.#defenders, working];
  }

  get isGuarded(): boolean {
    return this.#near !== NO_SLOTS;
  }

  /**
   * For error messages: set if a majority has promised, but the outcome of a stage depends on a
   * replica that is missing.
   */
  get missingReplicaMessage(): string | undefined {
    if (this.prepared.verdict !== 'promised' || !this.#needsAllReplicas) return undefined;
    const { peers, all } = this.#route;
    const name = (slots: Slots): string =>
      peers.flatMap(({ nodeId }, slot) => (hasSlot(slots, slot) ? nodeId : [])).join(', ');
    const { restarted, promised } = this.prepared;
    return (
      `the transaction may have been acknowledged, but ${name(restarted)} has restarted without it; ` +
      `bring back ${name(all & ~promised)}, or it is aborted after a wait of ${RESTART_WAIT_MS / 1_000} s`
    );
  }

  /**
   * The responses to show in receipts and error messages. Until some replica has accepted, the near
   * replicas show their promise, because they would otherwise seem not to have responded while
   * their accept is withheld.
   */
  get reportedResponses(): readonly SlotResponse[] {
    const { responses, prepared, accepted } = this;
    const awaitsGuard =
      this.#guardedAccepts !== undefined &&
      prepared.responseCount > 0 &&
      accepted.responseCount === 0;
    if (!awaitsGuard) return responses;
    return responses.map((response, slot) =>
      hasSlot(this.#near, slot) && typeof response === 'string'
        ? toPromiseResponse(prepared.record)
        : response,
    );
  }

  /**
   * Sends the prepare to the nearest majority, and to one more replica for each that does not
   * promise. If `mayGuard` is set and a guard saves time, it is sent only to the near replicas.
   * `preferred` comes from {@link nextPreference} of the round before.
   */
  prepare(mayGuard: boolean, preferred = NO_PREFERENCE): void {
    const { context } = this;
    this.#preferred = preferred;
    this.#prepareSentAtMs = context.clock.monotonicMs();
    // Each first attempt adds to the budget that limits how many hedged calls this node sends.
    context.hedging.budget.deposit();
    if (mayGuard) this.#near = chooseNearReplicas(this.#route, this.#prepareSentAtMs);
    // A guarded round needs one promise less than a majority.
    const count = this.isGuarded ? this.prepared.needed - 1 : this.prepared.needed;
    for (let i = 0; i < count; i++) this.#prepareNextReplica();
    // If too few replicas can be called, no response will arrive to trigger this check.
    this.#advancePreparePhase();
  }

  /**
   * Called periodically by the request. If a promise is overdue, it sends the prepare to one more
   * replica. It also abandons a preempted round whose pending calls are all overdue.
   */
  onTick(nowMs: number): void {
    if (this.#phase === 'left') return;
    if (this.#nearWaitStartMs !== undefined && this.accepted.verdict === 'met')
      return this.events.onChosen();
    const isPreparing = this.#phase === 'prepare';
    // An accept goes to all replicas, so it cannot be hedged. Overdue accepts matter only if the
    // round was preempted, because it can then be retried.
    if (!isPreparing && this.accepted.preemptedBy === undefined) return;
    const { hedging, counters } = this.context;
    const sinceMs = this.#lastCallMs;
    const { peers } = this.#route;
    for (let slot = 0; slot < peers.length; slot++) {
      if (this.responses[slot] !== 'pending' || hasSlot(this.#notAwaited, slot)) continue;
      const peer = peers[slot] as PeerState;
      // `peer.writes` tracks the replica's response times for prepares and accepts. `tryHedge`
      // also takes one hedge from the budget when it returns true.
      if (!hedging.tryHedge(peer, peer.writes, sinceMs, nowMs)) continue;
      this.#overdue |= slotBit(slot);
      if (!isPreparing) continue;
      if (this.isGuarded) this.#fallBackToUnguarded();
      const wasSent = this.#prepareNextReplica();
      if (!wasSent) continue;
      // Hedge with at most one more replica per tick.
      counters.hedges++;
      break;
    }
    if (isPreparing && this.prepared.verdict === 'promised') this.#advancePreparePhase();
    else this.#giveUpIfOnlyOverduePending();
  }

  /**
   * Sends the accept to all replicas. `base` is the record on which the proposal builds.
   *
   * `decision` is set if the record holds a value of a transaction whose commit decision is still
   * one accept short of a majority. A replica then stores the record only if it has accepted that
   * decision too.
   */
  propose(record: Uint8Array, base: Uint8Array | undefined, decision?: AlmostChosen): void {
    // Replicas have promised exactly this ballot. A record with another version could hide what a
    // later round has chosen.
    invariant(
      compareBytesAt(record, VERSION_OFFSET, this.ballot, 0, VERSION_BYTES) === 0,
      'a round was to propose a record that does not have its ballot',
    );
    invariant(this.record === NO_BYTES, 'one ballot would be used for two records');
    this.#phase = 'accept';
    this.record = record;
    // A round that skips the prepare phase builds on a chosen record.
    const covered = this.prepared.oldestChange ?? (base && changedVersionOf(base));
    if (covered !== undefined) this.replacesUpTo = encodeVersion(covered);
    const nowMs = this.context.clock.monotonicMs();
    this.#acceptSentAtMs = nowMs;
    this.#lastCallMs = this.context.hedging.activeTimeMs(nowMs);
    this.#overdue = NO_SLOTS;
    const { peers } = this.#route;
    for (let slot = 0; slot < peers.length; slot++) {
      const unavailable = peers[slot]?.unavailableReason(nowMs);
      this.responses[slot] = unavailable ?? 'pending';
      if (unavailable === undefined) this.accepted.recordSent(slot);
    }
    // If too few replicas are reachable, send nothing, so that the request has no effect.
    if (this.accepted.verdict === 'missed') this.skip(this.#route.all);
    else if (decision !== undefined) this.#guardByDecision(decision);
    else if (this.isGuarded) this.#guardByPromises();
    else this.#sendToAll();
    this.#advanceAcceptPhase();
  }

  /**
   * For a round that proposes a transaction's decision. If the near replicas and no others have
   * accepted the decision, returns what other rounds need in order to pass it to `propose`.
   */
  describeAlmostChosen(): AlmostChosen | undefined {
    const { context, key, responses } = this;
    const route = this.#route;
    const slots = chooseNearReplicas(route, context.clock.monotonicMs());
    const matches = responses.every(
      (response, slot) => isStored(response) === hasSlot(slots, slot),
    );
    if (slots === NO_SLOTS || !matches) return undefined;
    const near = route.peers.filter((_, slot) => hasSlot(slots, slot));
    const incarnationsVersion = this.#incarnationsVersion;
    return { key, header: headerOf(this.record), route, near, incarnationsVersion };
  }

  /**
   * Whether to delay the response of a chosen round, because a LOCAL_QUORUM read in this zone could
   * still miss the record: the near replicas store it last. That cannot happen if all replicas are
   * in one zone. The write has succeeded, so it waits neither for an overdue call nor for more than
   * half of its remaining time.
   */
  awaitsNearReplicas(): boolean {
    if (!this.isGuarded || !this.#mayLocalQuorumMiss()) return false;
    const { clock, hedging } = this.context;
    const nowMs = clock.monotonicMs();
    const activeMs = hedging.activeTimeMs(nowMs);
    const sinceMs = (this.#nearWaitStartMs ??= activeMs);
    if (activeMs - sinceMs + TICK_MS >= this.deadlineMs - nowMs) return false;
    return this.#route.peers.some(
      (peer, slot) =>
        !peer.local &&
        hasSlot(this.#near, slot) &&
        this.responses[slot] === 'pending' &&
        !hedging.isOverdue(peer, peer.writes, sinceMs, nowMs),
    );
  }

  /**
   * Whether a majority of the replicas in this node's zone could respond to a read without the
   * record. The local replica cannot, because its reads wait for its accept.
   */
  #mayLocalQuorumMiss(): boolean {
    const { peers } = this.#route;
    const { zone } = peers.find(isLocalPeer) as PeerState;
    let inZone = 0;
    let lacking = 0;
    for (let slot = 0; slot < peers.length; slot++) {
      if (peers[slot]?.zone !== zone) continue;
      inZone++;
      if (!peers[slot]?.local && !isStored(this.responses[slot])) lacking++;
    }
    return 2 * lacking > inZone;
  }

  /** Stops reporting events, because the request has completed or given up. */
  leave(): void {
    this.#phase = 'left';
  }

  onPrepared(slot: number, received: PrepareResponse): void {
    const peer = this.#route.peers[slot] as PeerState;
    peer.recordResponse(peer.writes, received, this.key.length, this.#prepareSentAtMs);
    // `onRecord` may make the request leave the round, so the phase is checked again afterwards.
    if (this.#phase === 'prepare' && received.kind === 'promised')
      this.events.onRecord(received.record?.length ?? 0);
    if (this.#phase !== 'prepare') return;
    const response = peer.local || this.#isIntact(received) ? received : CORRUPT_RESPONSE;
    if (response.kind === 'promised') {
      // A header in place of a record means that the replica still holds `lastChosen`.
      const record = response.header === undefined ? response.record : this.lastChosen;
      const { horizon, staged, hasRestarted } = response;
      this.prepared.recordPromise(slot, record, horizon, staged, hasRestarted);
      this.responses[slot] = toPromiseResponse(record);
      // `staged` means that this is a decision's key, and the replica holds that transaction's
      // stage. Only a majority can tell whether the stage may have committed.
      if (staged !== undefined && this.isGuarded) this.#fallBackToUnguarded();
    } else {
      this.responses[slot] = response;
      const { promised } = response;
      // A refusal that names a promised version means that the round was preempted.
      if (isVersion(promised)) this.prepared.recordPreempted(slot, promised);
      else this.prepared.recordFailed(slot);
    }
    this.#discardEarlierIncarnations();
    this.#advancePreparePhase();
  }

  onApplied(slot: number, response: ApplyResponse): void {
    const peer = this.#route.peers[slot] as PeerState;
    peer.recordResponse(peer.writes, response, this.#recordBytes, this.#acceptSentAtMs);
    this.count(slot, response);
  }

  /**
   * Counts a replica's response to the accept, and reports the round's result if there is one.
   * `GuardedAccepts` calls this directly for the accepts that it sends.
   */
  count(slot: number, response: ApplyResponse): void {
    invariant(this.responses[slot] === 'pending', 'a replica answered an accept twice, or unasked');
    this.responses[slot] = response;
    const tally = this.accepted;
    switch (response.kind) {
      case 'applied':
        tally.recordStored(slot);
        this.lockAgeMs = Math.max(this.lockAgeMs, response.lockAgeMs ?? 0);
        break;
      // The replica kept its own record, which is either the proposed one or a newer one.
      case 'kept':
        if (compareRecords(response.header, this.record) === 0) tally.recordStored(slot);
        else
          tally.recordPreempted(
            slot,
            response.header.subarray(VERSION_OFFSET, VERSION_OFFSET + VERSION_BYTES),
          );
        break;
      // The replica may have stored the record. After 'refused' or 'unreachable', it has not.
      case 'failed':
        tally.recordFailed(slot);
        break;
      case 'refused':
        if (!isVersion(response.promised)) tally.recordRefused(slot);
        else {
          tally.recordPreempted(slot, response.promised);
          if (Buffer.compare(response.promised, this.ballot) < 0) this.#defenders |= slotBit(slot);
        }
        break;
      case 'unreachable':
        tally.recordRefused(slot);
        break;
    }
    this.#discardEarlierIncarnations();
    this.#advanceAcceptPhase();
    // All replicas have responded. Store hints for those that missed the chosen record.
    if (tally.isComplete && this.#wasChosen) {
      keepHints(this.context, this.key, this.#route.peers, this.responses, this.#defenders);
    }
  }

  /** Marks the pending replicas among `slots` as not asked, and counts them as refusals. */
  skip(slots: Slots): void {
    for (let slot = 0; slot < this.responses.length; slot++) {
      if (!hasSlot(slots, slot) || this.responses[slot] !== 'pending') continue;
      this.responses[slot] = 'not-asked';
      this.accepted.recordRefused(slot);
    }
  }

  get #recordBytes(): number {
    return this.key.length + this.record.length;
  }

  /**
   * The pending slots that the round does not wait for: they are overdue, or their accept is
   * withheld until a guard holds.
   */
  get #notAwaited(): Slots {
    return this.#overdue | (this.#guardedAccepts?.withheld ?? NO_SLOTS);
  }

  #sendToAll(): void {
    const { peers } = this.#route;
    for (let slot = 0; slot < peers.length; slot++) {
      if (this.responses[slot] !== 'pending') continue;
      const peer = peers[slot] as PeerState;
      peer.recordCallSent(peer.writes, this.#acceptSentAtMs, this.#recordBytes);
      peer.peer.apply(this, slot);
    }
  }

  /** Sends guarded accepts that a receiver stores only if it can also promise this ballot. */
  #guardByPromises(): void {
    const { record, horizon } = this.prepared;
    // For the key of a distributed lock, take the lock's age from the local replica. Only that
    // replica has read the lock, so after a restart only it knows the age.
    this.lockAgeMs = this.context.lockAges.peek(this.key, this.record);
    const base = record === undefined ? NO_BYTES : headerOf(record);
    this.#sendGuarded(/* decisionKey */ undefined, base, horizon);
  }

  /** Sends guarded accepts that a receiver stores only if it has accepted the decision. */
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
    invariant(
      countSlots(this.#near) + 1 >= this.accepted.needed,
      'a guard would stand for more than one missing vote',
    );
    this.#guardedAccepts = new GuardedAccepts(this.context, this.#route.peers, this);
    this.#guardedAccepts.start(this.#near, { decisionKey, base, horizon });
  }

  /**
   * Turns a guarded round into an ordinary one, because the near replicas are not enough.
   */
  #fallBackToUnguarded(): void {
    this.#near = NO_SLOTS;
    this.#prepareNextReplica();
  }

  /** Ends the prepare phase if it has a result, and otherwise calls more replicas as needed. */
  #advancePreparePhase(): void {
    if (this.#phase !== 'prepare') return;
    if (this.isGuarded) {
      const { needed, responseCount, pending } = this.prepared;
      const hasNearReplicaFailed = responseCount + pending < needed - 1;
      if (hasNearReplicaFailed) this.#fallBackToUnguarded();
      else {
        if (pending > 0) return;
        this.#phase = 'left';
        return this.events.onPromised();
      }
    }
    // While the replicas called so far cannot form a majority, call one more.
    while (this.prepared.verdict === 'missed') {
      const wasSent = this.#prepareNextReplica();
      if (!wasSent) break;
    }
    if (this.prepared.verdict === 'pending') return this.#giveUpIfOnlyOverduePending();
    const verdict = this.prepared.verdict === 'promised' ? this.#askRestForStage() : 'missed';
    if (verdict === 'pending') return;
    this.#phase = 'left';
    if (verdict === 'promised') this.events.onPromised();
    else this.events.onQuorumMissed(this.prepared.preemptedBy);
  }

  /**
   * Call this once a majority has promised. It matters only for a round on the decision of a
   * transaction that uses stages. A stage commits if a majority of all replicas has it, which the
   * promises so far may not show. In that case, this sends the prepare to the remaining replicas.
   * Returns the state of the prepare phase.
   */
  #askRestForStage(): PrepareTally['verdict'] {
    if (!this.#mayYetFindStage) return 'promised';
    // A higher ballot may get the missing promise.
    if (this.prepared.preemptedBy !== undefined) return 'missed';
    while (this.#prepareNextReplica());
    if (this.#awaitsAnyResponse) return 'pending';
    // The remaining replicas are down or slow. Go on without them if that is safe, or if the
    // stage's recovery has waited long enough.
    if (!this.#needsAllReplicas || this.context.intents.givesUpOnMissing(this)) return 'promised';
    return this.prepared.pending > 0 ? 'pending' : 'missed';
  }

  /** Whether the key has no decision, and further promises could show a stage on a majority. */
  get #mayYetFindStage(): boolean {
    return (
      this.prepared.mayYetFindStage(this.#route.peers.length) &&
      decodeDecision(this.key, this.prepared.record) === undefined
    );
  }

  /**
   * Whether the round must not decide without the remaining replicas. Normally, one promise without
   * the stage proves that the vote was not unanimous, so that an abort is safe. The promise of a
   * restarted replica does not, because a disk can lose its last write unnoticed.
   */
  get #needsAllReplicas(): boolean {
    return this.prepared.restarted !== NO_SLOTS && this.#mayYetFindStage;
  }

  /**
   * Whether the current phase has a pending call that is not overdue or withheld, to a replica that
   * is neither silent nor suspected.
   */
  get #awaitsAnyResponse(): boolean {
    const nowMs = this.context.clock.monotonicMs();
    return this.#route.peers.some(
      (peer, slot) =>
        this.responses[slot] === 'pending' &&
        !hasSlot(this.#notAwaited, slot) &&
        !peer.isSilentOrSuspected(nowMs),
    );
  }

  /** Reports the result of the accept phase, if there is one. */
  #advanceAcceptPhase(): void {
    const { verdict, preemptedBy } = this.accepted;
    if (verdict === 'met') this.#wasChosen = true;
    if (this.#phase !== 'accept') return;
    if (verdict === 'pending') {
      if (this.accepted.responseCount === this.accepted.needed - 1) this.events.onAlmostChosen();
      this.#giveUpIfOnlyOverduePending();
    } else if (verdict === 'met') this.events.onChosen();
    else {
      this.#phase = 'left';
      invariant(
        this.accepted.outcome !== 'none' || !this.responses.some(mayHaveStored),
        'a proposal that may be on disk would count as having no effect',
      );
      this.events.onQuorumMissed(preemptedBy);
    }
  }

  /**
   * Reports a missed quorum if the round was preempted and it awaits no further response. A
   * preempted ballot could still win with the slow replicas, but they may never respond, so only a
   * higher ballot makes progress.
   */
  #giveUpIfOnlyOverduePending(): void {
    const { preemptedBy } = this.#phase === 'prepare' ? this.prepared : this.accepted;
    if (preemptedBy === undefined || this.#awaitsAnyResponse) return;
    this.#phase = 'left';
    this.events.onQuorumMissed(preemptedBy);
  }

  /** Sends the prepare to the next available replica. Returns false if none is left. */
  #prepareNextReplica(): boolean {
    for (const slots of this.#preferred) if (this.#prepareOneOf(slots)) return true;
    return this.#prepareOneOf(this.#route.all);
  }

  #prepareOneOf(slots: Slots): boolean {
    const candidates = slots & ~this.#prepareSlots;
    if (candidates === NO_SLOTS) return false;
    const nowMs = this.context.clock.monotonicMs();
    for (const slot of this.#route.readOrder(nowMs)) {
      if (!hasSlot(candidates, slot)) continue;
      this.#prepareSlots |= slotBit(slot);
      const peer = this.#route.peers[slot] as PeerState;
      const unavailable = peer.unavailableReason(nowMs);
      this.responses[slot] = unavailable ?? 'pending';
      if (unavailable !== undefined) continue;
      this.prepared.recordSent(slot);
      this.#lastCallMs = this.context.hedging.activeTimeMs(nowMs);
      peer.recordCallSent(peer.writes, nowMs, this.key.length);
      peer.peer.prepare(this, slot);
      return true;
    }
    return false;
  }

  /** Calls `discard` for each replica that has lost data since the round began. */
  #discardEarlierIncarnations(): void {
    const { context, responses } = this;
    discardEarlierIncarnations(
      context.incarnations,
      this.#incarnationsVersion,
      this.#route.peers,
      responses,
      this,
    );
  }

  /** Removes the vote of a replica that has lost data, and so may have forgotten that vote. */
  discard(slot: number): void {
    if (this.#phase === 'prepare') this.prepared.recordFailed(slot);
    this.accepted.discard(slot);
  }

  /**
   * Verifies a record that arrived over the network. Replicas only verify what they read from disk.
   */
  #isIntact(response: PrepareResponse): boolean {
    if (response.kind !== 'promised') return true;
    const { record, header } = response;
    if (header !== undefined) return haveSameHeader(header, this.known);
    return record === undefined || isIntact(this.keyHash, record);
  }
}

/**
 * Represents a promise as a read response, so that receipts can show which record the replica
 * holds.
 */
function toPromiseResponse(record: Uint8Array | undefined): SlotResponse {
  return record === undefined ? { kind: 'absent' } : { kind: 'found', header: record };
}

function isLocalPeer({ local }: PeerState): boolean {
  return local;
}

function isVersion(bytes: Uint8Array | undefined): bytes is Uint8Array {
  return bytes?.length === VERSION_BYTES;
}
