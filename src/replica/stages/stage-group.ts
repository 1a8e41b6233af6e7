// The replica's side of staged commits (coordinator/transactions/README.md). It handles three kinds
// of call, which differ in their `source`. The key of each is that of the transaction's decision.
//
// - `stage` asks the replica to vote for a stage, by storing it.
// - `release` replaces the stage with the decision and, after a commit, with the new records.
// - `drop` deletes a stage without storing a decision, if the vote has failed or was withdrawn.
//
// Votes must be coordinated with rebuilds. Say that n1 votes and loses its disk, while the `stage`
// call to n2 is still in transit. n1 rebuilds from n2, and finds no stage there. If n2 voted now,
// the coordinator would count two votes, of which only one exists. So each `stage` call has a
// `guard`, which shows when it was sent. When a rebuild from n2 starts, n2's `Guards` expires all
// calls sent so far, and the rebuild waits until n2's earlier votes are on disk.

import { partitionOf } from '../../core/cluster/placement.js';
import { isProposalUnchanged } from '../../core/paxos/accept-guard.js';
import { horizonVersion, isAtOrBelow } from '../../core/records/horizon.js';
import { compareRecords, hasIntent, VERSION_OFFSET } from '../../core/records/record.js';
import { compareVersions, readWallMs } from '../../core/records/version.js';
import { readTransactionId } from '../../core/transactions/decision.js';
import { haveSameVersion } from '../../core/transactions/stages/stage-body.js';
import type { ApplyCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { StoreBatch, StoreSpace } from '../../io/ports/store.js';
import { outOfBounds, refused } from '../failure.js';
import type { Guards } from '../paxos/guards.js';
import { Stage, type StagedKey } from './stage.js';
import { stageKey } from '../store/layout.js';
import type { QueueBounds } from '../commit/apply-queue.js';
import { APPLIED, buildApplyResponse } from '../commit/apply.js';
import type { CommitDeps, RecordGroup } from '../commit/record-group.js';
import { assertMayDropStage, assertMayVote, assertReleased } from './stage-invariants.js';

const NO_VOTE = refused('REFUSED', 'the replica cannot vote for the staged transaction');
const NO_KEYS: readonly StagedKey[] = [];

/** The inherited `known` is the replica's in-memory state, which includes the table of stages. */
interface StageDeps extends CommitDeps {
  readonly store: { readonly space?: StoreSpace | undefined };
  readonly bounds: QueueBounds;
}

/** One call in the group that asks to vote for a stage, to release a stage, or to drop one. */
interface Step {
  readonly call: ApplyCall;
  readonly slot: number;
  /** The number of the group's ordinary writes that arrived before this call. */
  readonly position: number;
  /** The stage to vote for. Undefined for a release or a drop, or if the stage is malformed. */
  readonly candidate: Stage | undefined;
  refusal: ReplicaFailure | undefined;
}

/**
 * The stages that one group commit adds and removes. The group commit calls {@link add} for each
 * call, then {@link decide} and {@link write}, and after the sync {@link respond} or
 * {@link respondWithFailure}.
 *
 * These calls and the group's ordinary writes (`records`) are accepted or refused in the order of
 * their arrival. So one batch can release a stage, and add the next stage for the same keys.
 *
 * For each key, `records.stateOf` has the record on disk (`stored`), the newer record that the
 * group will write (`winner`), and a `failure` if the key cannot be read.
 */
export class StageGroup {
  readonly #steps: Step[] = [];
  readonly #added: Stage[] = [];
  readonly #removed: Stage[] = [];

  constructor(
    private readonly deps: StageDeps,
    private readonly guards: Guards,
    private readonly records: RecordGroup,
  ) {}

  get hasChanges(): boolean {
    return this.#added.length + this.#removed.length > 0;
  }

  /** Adds a call. Returns the keys of its stage, whose stored records the group must load. */
  add(call: ApplyCall, slot: number): readonly StagedKey[] {
    const { known, nodeId } = this.deps;
    const asksForVote = call.source === 'stage';
    const candidate = asksForVote
      ? Stage.decode(call, call.record, known.keyGroups, nodeId)
      : undefined;
    this.#steps.push({ call, slot, position: this.records.length, candidate, refusal: undefined });
    const stage = asksForVote ? candidate : known.stages.find(call);
    // A release is not retried, so if this one fails, the replica must recover the stage itself.
    if (stage !== undefined && call.source === 'release') stage.expectsNoRelease = true;
    return stage?.writes ?? NO_KEYS;
  }

  /** Accepts or refuses each call, after doing the same for the writes that came before it. */
  decide(): void {
    for (const step of this.#steps) {
      this.records.decide(step.position);
      step.refusal = this.records.stateOf(step.call).failure ?? this.#runStep(step);
    }
  }

  #runStep({ call, candidate }: Step): ReplicaFailure | undefined {
    if (call.source === 'release') return this.#release(call);
    if (call.source === 'drop') return this.#drop(call);
    return candidate === undefined ? outOfBounds('record') : this.#vote(candidate, call);
  }

  #vote(stage: Stage, call: ApplyCall): ReplicaFailure | undefined {
    const { known, mayStage, promises } = this.deps;
    const votes =
      mayStage() &&
      // A backup must include every commit up to its snapshot time. Snapshots up to `closedUpToMs`
      // wait for no new stages, so they would miss this commit.
      readWallMs(stage.record, VERSION_OFFSET) > known.stages.closedUpToMs &&
      this.hasSeenNoRound(stage) &&
      stage.writes.every((write) => this.mayLock(write, call)) &&
      this.reserveSpace(stage);
    if (!votes) return NO_VOTE;
    assertMayVote(stage, this.records, promises);
    // Makes a rebuild from this replica wait for the sync, so that it finds this stage.
    this.guards.isAnyUnsynced = true;
    known.stages.add(stage);
    this.#added.push(stage);
    return undefined;
  }

  /**
   * Whether this replica has no trace of the transaction: no decision, promise or stage, and no
   * horizon that could have dropped a decision. An earlier Paxos round on the decision would have
   * learned that this replica has no stage, and may have aborted the transaction for that reason.
   */
  hasSeenNoRound(stage: Stage): boolean {
    const { known, promises, horizons } = this.deps;
    const { winner, stored } = this.records.stateOf(stage);
    // `promises` holds Paxos promises. `promised` is unrelated: it is the highest tombstone GC
    // horizon that may take effect. Above it, GC cannot have dropped a decision.
    const { promised } = horizons.of(partitionOf(stage.keyHash));
    return (
      (winner ?? stored) === undefined &&
      promises.of(stage.key, stage.keyHash) === undefined &&
      known.stages.find(stage) === undefined &&
      compareVersions(readTransactionId(stage.key), horizonVersion(promised)) > 0
    );
  }

  /**
   * Whether the stage may lock this key: the key is free, and has not changed since the coordinator
   * read it.
   */
  mayLock(write: StagedKey, call: ApplyCall): boolean {
    const { winner, stored, failure } = this.records.stateOf(write);
    const current = winner ?? stored;
    return (
      failure === undefined &&
      this.#mayAnswerFor(write, call) &&
      this.#isFree(write, current) &&
      this.#buildsOn(write, current)
    );
  }

  /**
   * Whether the replica serves the key, its record is not corrupt, and the call was sent after the
   * latest rebuild from this replica began (see the top of this file).
   */
  #mayAnswerFor({ key, keyHash }: StagedKey, { guard, placementVersion }: ApplyCall): boolean {
    const { known, checkPlacement } = this.deps;
    if (guard === undefined || !this.guards.isUnexpired(guard, keyHash)) return false;
    return (
      (checkPlacement({ keyHash, placementVersion }) ?? known.corrupt.check(key)) === undefined
    );
  }

  /** Whether no stage, waiting writer, promise, intent or ballot lease has a claim to the key. */
  #isFree(write: StagedKey, current: Uint8Array | undefined): boolean {
    const { known, promises } = this.deps;
    if (known.stages.findLock(write) || known.stages.hasWaitingWriter(write)) return false;
    // Even a promise of a lower ballot blocks the vote. Stages need no prepare, so they would
    // otherwise win every race, and starve Paxos rounds.
    if (promises.of(write.key, write.keyHash) !== undefined) return false;
    if (current !== undefined && hasIntent(current)) return false;
    // This leaves the ballot lease, which the check for ordinary writes covers.
    return promises.checkWrite(write, current) === undefined;
  }

  /**
   * Whether the replica has nothing newer than the record from which the coordinator built the
   * write, and could store the write's record.
   */
  #buildsOn(write: StagedKey, current: Uint8Array | undefined): boolean {
    // `committed` is the horizon in effect. `promised` is the highest that may take effect next.
    const { promised, committed } = this.deps.horizons.of(partitionOf(write.keyHash));
    return (
      isProposalUnchanged(write, current, committed) &&
      !isAtOrBelow(write.record, promised) &&
      (current === undefined || compareRecords(write.record, current) > 0)
    );
  }

  /**
   * Whether there is memory and disk space for the stage. It reserves twice its size on disk,
   * because the release writes the records again, and must not fail for lack of space.
   */
  reserveSpace({ record }: Stage): boolean {
    const { known, store, bounds } = this.deps;
    // Stages stay in memory, so their total size is limited to half of the write queue's.
    if (known.stages.bytes + record.length > bounds.queueBytes / 2) return false;
    return store.space?.admit(2 * record.length, /* kind */ 'new') ?? true;
  }

  /**
   * Stores the decision and, after a commit, the stage's records, and removes the stage.
   *
   * A Paxos round that finds no decision infers it from the stages, so the stage may go only once
   * this replica has the decision. If the decision's key already has a record with a higher ballot,
   * that record stays. It holds the same decision, because Paxos lets later ballots propose only
   * the chosen value.
   */
  #release(call: ApplyCall): ReplicaFailure | undefined {
    const { stages, corrupt } = this.deps.known;
    const decisionRefusal = this.records.applyReleased(call);
    const stage = stages.find(call);
    if (decisionRefusal !== undefined || stage === undefined) return decisionRefusal;
    stage.learn(call.record);
    for (const write of stage.isCommitted ? stage.writes : NO_KEYS) {
      const refusal = corrupt.check(write.key) ?? this.records.applyReleased(write);
      if (refusal !== undefined) return refusal;
    }
    assertReleased(stage, this.records, this.deps.horizons);
    this.#remove(stage);
    return undefined;
  }

  /**
   * Removes a stage without a decision. A stage of another attempt has another version, and stays.
   */
  #drop(call: ApplyCall): undefined {
    const stage = this.deps.known.stages.find(call);
    if (stage === undefined || !haveSameVersion(stage.record, call.record)) return;
    assertMayDropStage(stage);
    this.#remove(stage);
  }

  #remove(stage: Stage): void {
    stage.markForRemoval();
    this.#removed.push(stage);
  }

  /** Adds the changes to the batch. A stage that this group adds and removes is never written. */
  write(batch: StoreBatch): void {
    for (const stage of this.#removed) {
      if (stage.isSynced) batch.del(stageKey(stage.key));
      // Note each key for which this batch writes something other than the stage's record.
      for (const write of stage.writes)
        write.isSuperseded ||= this.records.stateOf(write).winner !== write.record;
    }
    for (const { key, record, isBeingRemoved } of this.#added)
      if (!isBeingRemoved) batch.put(stageKey(key), record);
  }

  /**
   * Responds once the batch is on disk. A vote may commit the transaction, and later reads must not
   * miss that commit. Reads wait only for stages that are marked as stored, so the marking precedes
   * the responses.
   */
  respond(): void {
    for (const stage of this.#added) if (!stage.isBeingRemoved) stage.markStored();
    for (const stage of this.#removed) this.deps.known.stages.remove(stage);
    for (const { call, slot, refusal } of this.#steps) {
      const response =
        call.source === 'release'
          ? buildApplyResponse(this.records.stateOf(call), call.record)
          : APPLIED;
      call.onApplied(slot, refusal ?? response);
    }
  }

  /**
   * Undoes the group's changes to the table, and refuses the calls. If the failed batch may have
   * reached the disk, the caller must reload the stages.
   */
  respondWithFailure(failure: ReplicaFailure): void {
    for (const stage of this.#removed) if (stage.isSynced) stage.markStored();
    for (const stage of this.#added) this.deps.known.stages.discard(stage);
    for (const { call, slot, refusal } of this.#steps) call.onApplied(slot, refusal ?? failure);
  }
}
