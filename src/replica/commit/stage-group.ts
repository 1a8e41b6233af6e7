// The replica's side of staged commits (coordinator/transactions/README.md): when it votes for a
// stage, and how it releases one.

import { partitionOf } from '../../core/cluster/placement.js';
import { isProposalUnchanged } from '../../core/paxos/accept-guard.js';
import { horizonVersion, isAtOrBelow } from '../../core/records/horizon.js';
import { compareRecords, hasIntent, VERSION_OFFSET } from '../../core/records/record.js';
import { compareVersions, readWallMs } from '../../core/records/version.js';
import { readTransactionId } from '../../core/transactions/decision.js';
import { haveSameVersion } from '../../core/transactions/stage.js';
import type { ApplyCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { StoreBatch, StoreSpace } from '../../io/ports/store.js';
import { outOfBounds, refused } from '../failure.js';
import type { Guards } from '../paxos/guards.js';
import { Stage, type StagedKey } from '../stages/stage.js';
import { stageKey } from '../store/layout.js';
import type { QueueBounds } from './apply-queue.js';
import type { CommitDeps, CommitGroup, StageRules } from './commit-group.js';
import type { GroupKeyState } from './group-key-state.js';

const NO_VOTE = refused('REFUSED', 'the replica cannot vote for the staged transaction');
const NO_KEYS: readonly StagedKey[] = [];

interface StageDeps extends CommitDeps {
  readonly store: { readonly space?: StoreSpace | undefined };
  readonly bounds: QueueBounds;
}

/**
 * The stages that one group commit adds and removes. Their calls are decided in order with the
 * group's writes, so one batch can release a stage and add the next one for the same keys.
 */
export class StageGroup implements StageRules {
  readonly #offered = new Map<ApplyCall, Stage | undefined>();
  readonly #added: Stage[] = [];
  readonly #ended: Stage[] = [];

  constructor(
    private readonly deps: StageDeps,
    private readonly guards: Guards,
    private readonly writes: CommitGroup,
  ) {}

  get hasChanges(): boolean {
    return this.#added.length + this.#ended.length > 0;
  }

  /** Notes a call of the group, and returns the further keys whose records it needs. */
  collect(call: ApplyCall): readonly StagedKey[] {
    if (call.source !== 'stage') {
      const stored = this.deps.known.stages.find(call);
      if (stored !== undefined && call.source === 'release') stored.expectsNoRelease = true;
      return stored?.writes ?? NO_KEYS;
    }
    const stage = Stage.decode(call.key, call.record);
    this.#offered.set(call, stage);
    return stage?.writes ?? NO_KEYS;
  }

  vote(call: ApplyCall): ReplicaFailure | undefined {
    const stage = this.#offered.get(call);
    if (stage === undefined) return outOfBounds('record');
    const { known, mayStage } = this.deps;
    const votes =
      mayStage() &&
      readWallMs(stage.record, VERSION_OFFSET) > known.stages.closedUpToMs &&
      this.isUndecided(stage) &&
      stage.writes.every((write) => this.mayLock(write, call)) &&
      this.reserveSpace(stage);
    if (!votes) return NO_VOTE;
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
    const { winner, stored } = this.#stateOf(stage);
    const { promised } = horizons.of(partitionOf(stage.keyHash));
    return (
      (winner ?? stored) === undefined &&
      promises.of(stage.key, stage.keyHash) === undefined &&
      known.stages.find(stage) === undefined &&
      compareVersions(readTransactionId(stage.key), horizonVersion(promised)) > 0
    );
  }

  /** Whether the key is free, and its new record would pass as a guarded accept. */
  mayLock(write: StagedKey, { guard, placementVersion }: ApplyCall): boolean {
    const { known, promises, horizons, checkPlacement } = this.deps;
    const { key, keyHash, record } = write;
    if (known.stages.findLock(write) || known.stages.hasWaitingWriter(write)) return false;
    // Even a lower promise counts: stages need no prepare, so they would win every race with a round.
    if (promises.of(key, keyHash) !== undefined) return false;
    const { winner, stored, failure } = this.#stateOf(write);
    const current = winner ?? stored;
    const { promised, committed } = horizons.of(partitionOf(keyHash));
    if (guard === undefined || !this.guards.isUnexpired(guard, keyHash)) return false;
    if (!isProposalUnchanged(write, current, committed) || isAtOrBelow(record, promised))
      return false;
    if (current !== undefined && (hasIntent(current) || compareRecords(record, current) <= 0))
      return false;
    const refusal =
      failure ??
      checkPlacement({ keyHash, placementVersion }) ??
      known.corrupt.check(key) ??
      promises.checkWrite(write, current);
    return refusal === undefined;
  }

  /** Counts the stage twice, because its release must not be refused for lack of space. */
  reserveSpace({ record }: Stage): boolean {
    const { known, store, bounds } = this.deps;
    // Stages stay in memory, like queued writes.
    if (known.stages.bytes + record.length > bounds.queueBytes / 2) return false;
    return store.space?.admit(2 * record.length, 'new') ?? true;
  }

  /**
   * The replica has stored the call's decision, or has a record with a higher ballot, which can
   * only repeat it. So no round needs the stage as evidence of the vote any more.
   */
  release(call: ApplyCall): ReplicaFailure | undefined {
    const { stages, corrupt } = this.deps.known;
    const stage = stages.find(call);
    if (stage === undefined) return undefined;
    stage.learn(call.record);
    for (const write of stage.isCommitted ? stage.writes : NO_KEYS) {
      const refusal = corrupt.check(write.key) ?? this.writes.applyReleased(write);
      if (refusal !== undefined) return refusal;
    }
    this.#end(stage);
    return undefined;
  }

  drop(call: ApplyCall): void {
    const stage = this.deps.known.stages.find(call);
    if (stage !== undefined && haveSameVersion(stage.record, call.record)) this.#end(stage);
  }

  write(batch: StoreBatch): void {
    for (const stage of this.#ended) {
      if (stage.isSynced) batch.del(stageKey(stage.key));
      for (const write of stage.writes)
        write.isSuperseded ||= this.#stateOf(write).winner !== write.record;
    }
    for (const { key, record, isEnding } of this.#added)
      if (!isEnding) batch.put(stageKey(key), record);
  }

  /** Call this before any vote is sent, so that reads wait from then on. */
  onSynced(): void {
    for (const stage of this.#added) stage.isSynced = true;
    for (const stage of this.#ended) this.deps.known.stages.remove(stage);
  }

  /** Restores the stages from before the batch. If it may be on disk, they must then be reloaded. */
  onFailed(): void {
    for (const stage of this.#ended) stage.isEnding = false;
    for (const stage of this.#added) this.deps.known.stages.discard(stage);
  }

  #end(stage: Stage): void {
    stage.isEnding = true;
    this.#ended.push(stage);
  }

  #stateOf({ key, keyHash }: Stage | StagedKey): GroupKeyState {
    return this.writes.find(key, keyHash) as GroupKeyState;
  }
}
