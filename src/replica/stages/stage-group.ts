// The replica's side of staged commits (coordinator/transactions/README.md): when it votes for a
// stage, and how it releases one.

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

interface StageDeps extends CommitDeps {
  readonly store: { readonly space?: StoreSpace | undefined };
  readonly bounds: QueueBounds;
}

/** A call whose source is a `StageStep`. */
interface Step {
  readonly call: ApplyCall;
  readonly slot: number;
  /** How many of the group's writes came before it. */
  readonly position: number;
  /** The stage that the call asks a vote for, unless it is malformed. */
  readonly offered: Stage | undefined;
  refusal: ReplicaFailure | undefined;
}

/**
 * The stages that one group commit adds and removes. Their calls are decided in order with the
 * group's writes, so one batch can release a stage and add the next one for the same keys.
 */
export class StageGroup {
  readonly #steps: Step[] = [];
  readonly #added: Stage[] = [];
  readonly #ended: Stage[] = [];

  constructor(
    private readonly deps: StageDeps,
    private readonly guards: Guards,
    private readonly writes: RecordGroup,
  ) {}

  get hasChanges(): boolean {
    return this.#added.length + this.#ended.length > 0;
  }

  /** Adds a call, and returns the keys whose records it needs besides its own. */
  add(call: ApplyCall, slot: number): readonly StagedKey[] {
    const { known, nodeId } = this.deps;
    const isOffer = call.source === 'stage';
    const offered = isOffer ? Stage.decode(call, call.record, known.keyGroups, nodeId) : undefined;
    this.#steps.push({ call, slot, position: this.writes.length, offered, refusal: undefined });
    const stage = isOffer ? offered : known.stages.find(call);
    if (stage !== undefined && call.source === 'release') stage.expectsNoRelease = true;
    return stage?.writes ?? NO_KEYS;
  }

  /** Decides the calls, each after the writes that came before it. */
  decide(): void {
    for (const step of this.#steps) {
      this.writes.decide(step.position);
      step.refusal = this.writes.stateOf(step.call).failure ?? this.#decideStep(step);
    }
  }

  #decideStep({ call, offered }: Step): ReplicaFailure | undefined {
    if (call.source === 'release') return this.#release(call);
    if (call.source === 'drop') return this.#drop(call);
    return offered === undefined ? outOfBounds('record') : this.#vote(offered, call);
  }

  #vote(stage: Stage, call: ApplyCall): ReplicaFailure | undefined {
    const { known, mayStage, promises } = this.deps;
    const votes =
      mayStage() &&
      readWallMs(stage.record, VERSION_OFFSET) > known.stages.closedUpToMs &&
      this.isUndecided(stage) &&
      stage.writes.every((write) => this.mayLock(write, call)) &&
      this.reserveSpace(stage);
    if (!votes) return NO_VOTE;
    assertMayVote(stage, this.writes, promises);
    this.guards.isAnyUnsynced = true;
    known.stages.add(stage);
    this.#added.push(stage);
    return undefined;
  }

  /**
   * Whether no round on the decision has reached this replica. Such a round has been told that the
   * replica has no stage, and may have aborted the transaction.
   */
  isUndecided(stage: Stage): boolean {
    const { known, promises, horizons } = this.deps;
    const { winner, stored } = this.writes.stateOf(stage);
    const { promised } = horizons.of(partitionOf(stage.keyHash));
    return (
      (winner ?? stored) === undefined &&
      promises.of(stage.key, stage.keyHash) === undefined &&
      known.stages.find(stage) === undefined &&
      compareVersions(readTransactionId(stage.key), horizonVersion(promised)) > 0
    );
  }

  /** Whether the key is free, and its new record would pass as a guarded accept. */
  mayLock(write: StagedKey, call: ApplyCall): boolean {
    const { winner, stored, failure } = this.writes.stateOf(write);
    const current = winner ?? stored;
    return (
      failure === undefined &&
      this.#mayAnswerFor(write, call) &&
      this.#isFree(write, current) &&
      this.#buildsOn(write, current)
    );
  }

  /** Whether the replica serves the key, and no rebuild has expired the call. */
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
    // Even a lower promise counts: stages need no prepare, so they would win every race with a round.
    if (promises.of(write.key, write.keyHash) !== undefined) return false;
    if (current !== undefined && hasIntent(current)) return false;
    return promises.checkWrite(write, current) === undefined;
  }

  /** Whether the replica has nothing newer than the write's base, and could store its record. */
  #buildsOn(write: StagedKey, current: Uint8Array | undefined): boolean {
    const { promised, committed } = this.deps.horizons.of(partitionOf(write.keyHash));
    return (
      isProposalUnchanged(write, current, committed) &&
      !isAtOrBelow(write.record, promised) &&
      (current === undefined || compareRecords(write.record, current) > 0)
    );
  }

  /** Counts the stage twice, because its release must not be refused for lack of space. */
  reserveSpace({ record }: Stage): boolean {
    const { known, store, bounds } = this.deps;
    // Stages stay in memory, like queued writes.
    if (known.stages.bytes + record.length > bounds.queueBytes / 2) return false;
    return store.space?.admit(2 * record.length, 'new') ?? true;
  }

  /**
   * Once the replica has the decision, or a record with a higher ballot, which can only repeat it,
   * no round needs the stage as evidence of the vote any more.
   */
  #release(call: ApplyCall): ReplicaFailure | undefined {
    const { stages, corrupt } = this.deps.known;
    const decisionRefusal = this.writes.applyReleased(call);
    const stage = stages.find(call);
    if (decisionRefusal !== undefined || stage === undefined) return decisionRefusal;
    stage.learn(call.record);
    for (const write of stage.isCommitted ? stage.writes : NO_KEYS) {
      const refusal = corrupt.check(write.key) ?? this.writes.applyReleased(write);
      if (refusal !== undefined) return refusal;
    }
    assertReleased(stage, this.writes, this.deps.horizons);
    this.#end(stage);
    return undefined;
  }

  #drop(call: ApplyCall): undefined {
    const stage = this.deps.known.stages.find(call);
    if (stage === undefined || !haveSameVersion(stage.record, call.record)) return;
    assertMayDropStage(stage);
    this.#end(stage);
  }

  #end(stage: Stage): void {
    stage.markEnding();
    this.#ended.push(stage);
  }

  write(batch: StoreBatch): void {
    for (const stage of this.#ended) {
      if (stage.isSynced) batch.del(stageKey(stage.key));
      for (const write of stage.writes)
        write.isSuperseded ||= this.writes.stateOf(write).winner !== write.record;
    }
    for (const { key, record, isEnding } of this.#added)
      if (!isEnding) batch.put(stageKey(key), record);
  }

  /** Responds once the batch is on disk. Reads wait for a stage before its vote is sent. */
  respond(): void {
    for (const stage of this.#added) if (!stage.isEnding) stage.markStored();
    for (const stage of this.#ended) this.deps.known.stages.remove(stage);
    for (const { call, slot, refusal } of this.#steps) {
      const response =
        call.source === 'release'
          ? buildApplyResponse(this.writes.stateOf(call), call.record)
          : APPLIED;
      call.onApplied(slot, refusal ?? response);
    }
  }

  /** Restores the stages from before the batch. If it may be on disk, they must then be reloaded. */
  respondWithFailure(failure: ReplicaFailure): void {
    for (const stage of this.#ended) if (stage.isSynced) stage.markStored();
    for (const stage of this.#added) this.deps.known.stages.discard(stage);
    for (const { call, slot, refusal } of this.#steps) call.onApplied(slot, refusal ?? failure);
  }
}
