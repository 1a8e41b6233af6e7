// One stage as a replica holds it in memory. The replica votes for a transaction by storing its
// stage, which locks the transaction's keys. The stage normally stays until its release, which
// stores the decision and, after a commit, the new records.
//
// If the release does not arrive, the replica *recovers* the stage: it runs a Paxos round to learn
// the decision.

import { NO_BYTES } from '../../core/bytes.js';
import { hasPartition, type PartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import type { Chained } from '../../core/hash-chains.js';
import { invariant, isThorough } from '../../core/invariant.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { versionOf } from '../../core/records/record.js';
import { compareVersions } from '../../core/records/version.js';
import { decodeDecision, isDecisionKey } from '../../core/transactions/decision.js';
import {
  decodeStage,
  type StageBody,
  type StagedWrite,
} from '../../core/transactions/stages/stage-body.js';
import type { ApplyCall, HashedKey, ReplicaFailure } from '../../io/messages/peer.js';

/**
 * One key of a stage, with its new record.
 *
 * At the release, this object also serves as the `ApplyCall` that stores the record, which is the
 * purpose of the first four fields and of `onApplied`. The source `copy` marks a record that is
 * already committed, as in a repair.
 */
export class StagedKey implements StagedWrite, ApplyCall, Chained<StagedKey> {
  readonly source = 'copy';
  readonly deadlineMs = Infinity;
  readonly placementVersion = 0;
  readonly traceparent = NO_BYTES;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  /**
   * The header of the record from which the coordinator built `record`. Empty if there was none.
   */
  readonly base: Uint8Array;
  /** The tombstone GC horizon of the replica from which `base` was read. */
  readonly horizon: Uint8Array;
  readonly record: Uint8Array;
  /**
   * Set if the group commit that removes the stage does not write `record` for this key. For
   * example, a newer write of the key may follow the release in the same batch. A read that has
   * waited for the stage must then also read the store, and return the newer of the two records.
   */
  isSuperseded = false;
  /** The link of the hash chain in `StageTable`. */
  next: StagedKey | undefined;

  constructor(
    readonly stage: Stage,
    { key, base, horizon, record }: StagedWrite,
    keyGroups: boolean,
  ) {
    this.key = key;
    this.keyHash = hashKey(key, keyGroups);
    this.base = base;
    this.horizon = horizon;
    this.record = record;
  }

  onApplied(): void {}
}

/**
 * The state of the replica's vote. It is kept only in memory, so after a restart every vote is
 * `binding`. Only the vote of the coordinator's own replica starts as `tentative`. It can still be
 * withdrawn, so that a coordinator that is cut off from the others does not keep its keys locked.
 *
 *   state      meaning                                            next
 *   tentative  the coordinator's own vote, not relied on yet      any other
 *   binding    another node may have counted the vote             committed, aborted
 *   withdrawn  the vote will not be counted or reported
 *   committed  the decision commits this stage
 *   aborted    the decision aborts, or commits another attempt
 */
type VoteState = 'tentative' | 'binding' | 'withdrawn' | 'committed' | 'aborted';

/**
 * Whether the stage is on disk now, and whether it will be after the group commit in flight (the
 * batch).
 *
 *   state     on disk  after the batch  next
 *   adding    no       yes              stored, canceled
 *   canceled  no       no
 *   stored    yes      yes              removing
 *   removing  yes      no               stored, if the batch fails
 */
type DiskState = 'adding' | 'canceled' | 'stored' | 'removing';

/** Resolves to undefined when the wait has succeeded, or to the failure for the waiting call. */
type Wait = Promise<ReplicaFailure | undefined>;

/**
 * A stage on this replica. It has two independent states: {@link VoteState} is what the replica
 * knows about the outcome, and {@link DiskState} is where the stage is stored. Calls that need one
 * of its keys wait:
 *
 * - Reads need only the outcome, so {@link whenDecided} ends when the vote state settles.
 * - Writes need the keys unlocked, so {@link whenReleased} ends when the stage has left the disk.
 *
 * If a recovery fails, `wake(failure)` refuses the calls that are waiting now. The stage stays, so
 * later calls wait again. `endWaits` is final, and also answers all later calls.
 */
export class Stage implements Chained<Stage> {
  readonly coordinatorId: string;
  readonly writes: readonly StagedKey[];
  /** How long the stage has been waiting for its release, as counted by `StageWatchdog`. */
  ageMs = 0;
  /**
   * A hint for `StageWatchdog`, which affects neither state. It is set once a release has arrived,
   * or the store was reopened. If the stage still exists then, the release has failed or may have
   * been missed. Releases are not retried, so the watchdog recovers the stage early.
   */
  expectsNoRelease = false;
  /** The link of the hash chain in `StageTable`. */
  next: Stage | undefined;
  #vote: VoteState;
  #disk: DiskState = 'adding';
  #decision: Uint8Array | undefined;
  /** Set by {@link endWaits}. Every later wait gets this result at once. */
  #finalWaitResult: { readonly failure: ReplicaFailure | undefined } | undefined;
  #waiters: ((failure: ReplicaFailure | undefined) => void)[] | undefined;

  /**
   * Returns undefined if the record is not a stage. The caller has verified its checksum. If
   * `localNodeId` is given and names the stage's coordinator, the vote starts as tentative.
   */
  static decode(
    { key, keyHash }: HashedKey,
    record: Uint8Array,
    keyGroups: boolean,
    localNodeId?: string,
  ): Stage | undefined {
    const body = isDecisionKey(key) ? decodeStage(record) : undefined;
    return body && new Stage(key, keyHash, record, body, keyGroups, localNodeId);
  }

  private constructor(
    /** The key of the transaction's decision. */
    readonly key: Uint8Array,
    readonly keyHash: KeyHash,
    /** The encoded stage. Its version is the version at which the transaction would commit. */
    readonly record: Uint8Array,
    { coordinatorId, writes }: StageBody,
    keyGroups: boolean,
    localNodeId: string | undefined,
  ) {
    this.coordinatorId = coordinatorId;
    this.writes = writes.map((write) => new StagedKey(this, write, keyGroups));
    this.#vote = coordinatorId === localNodeId ? 'tentative' : 'binding';
  }

  get vote(): VoteState {
    return this.#vote;
  }

  /** The record of the chosen decision. It is set in the states `committed` and `aborted`. */
  get decision(): Uint8Array | undefined {
    return this.#decision;
  }

  get isCommitted(): boolean {
    return this.#vote === 'committed';
  }

  /**
   * Whether this stage will never turn into records, so that reads can ignore it.
   *
   * After a withdrawal, the other replicas may still commit the transaction. But a withdrawn vote
   * is never counted, so that takes a majority of votes without this replica. Every read of a
   * majority then reaches one of those voters, which delays the read or has the new records.
   */
  get isVoid(): boolean {
    return this.#vote === 'aborted' || this.#vote === 'withdrawn';
  }

  get isUndecided(): boolean {
    return this.#vote === 'tentative' || this.#vote === 'binding';
  }

  /** Whether the stage is on disk. Until then, nobody has counted the replica's vote. */
  get isSynced(): boolean {
    return this.#disk === 'stored' || this.#disk === 'removing';
  }

  /** Whether the batch in flight removes the stage. */
  get isBeingRemoved(): boolean {
    return this.#disk === 'removing' || this.#disk === 'canceled';
  }

  /** Whether any call is waiting for this stage. */
  get isAwaited(): boolean {
    return this.#waiters !== undefined;
  }

  get partitions(): number[] {
    return this.writes.map(({ keyHash }) => partitionOf(keyHash));
  }

  hasKeyIn(partitions: PartitionSet): boolean {
    return this.writes.some(({ keyHash }) => hasPartition(partitions, partitionOf(keyHash)));
  }

  /**
   * Makes a tentative vote binding. Call this before counting or reporting the vote. Returns false
   * if the vote has been withdrawn.
   */
  bindVote(): boolean {
    if (this.#vote === 'tentative') this.#vote = 'binding';
    return this.#vote !== 'withdrawn';
  }

  /** Withdraws the vote if it is tentative. Writes must still wait until the stage is removed. */
  withdrawVote(): void {
    if (this.#vote !== 'tentative') return;
    this.#vote = 'withdrawn';
    this.wake();
  }

  /** Records the chosen decision. A decision that commits another attempt aborts this stage. */
  learn(decisionRecord: Uint8Array): void {
    if (this.isUndecided) {
      this.#decision = decisionRecord;
      this.#vote = this.#isCommittedBy(decisionRecord) ? 'committed' : 'aborted';
      this.wake();
    } else if (isThorough() && this.#decision !== undefined) {
      // A recovery that outlasts the release may find that tombstone GC has dropped the decision.
      const isForgotten = decodeDecision(this.key, decisionRecord)?.kind === 'forgotten';
      invariant(
        isForgotten || this.isCommitted === this.#isCommittedBy(decisionRecord),
        'a stage would be both committed and aborted',
      );
    }
  }

  markStored(): void {
    this.#disk = 'stored';
  }

  markForRemoval(): void {
    this.#disk = this.isSynced ? 'removing' : 'canceled';
  }

  /**
   * Ends all waits, present and future, because the stage is gone or the replica stops. Without a
   * `failure`, the waiting calls proceed, because the replica's records now reflect the outcome.
   */
  endWaits(failure: ReplicaFailure | undefined): void {
    this.#finalWaitResult = { failure };
    this.wake(failure);
  }

  /**
   * Waits until the stage is removed. Resolves to a failure if the stage is removed without a known
   * outcome, or if the waiting calls are refused because a recovery has failed.
   */
  async whenReleased(): Wait {
    while (this.#finalWaitResult === undefined) {
      const failure = await this.#whenWoken();
      if (failure !== undefined) return failure;
    }
    return this.#finalWaitResult.failure;
  }

  /** Like {@link whenReleased}, but ends as soon as the vote is decided or withdrawn. */
  whenDecided(): Wait {
    if (!this.isUndecided) return Promise.resolve(undefined);
    return this.#finalWaitResult === undefined
      ? this.#whenWoken()
      : Promise.resolve(this.#finalWaitResult.failure);
  }

  /** Wakes the waiting calls, so that they check the stage again. A `failure` refuses them. */
  wake(failure?: ReplicaFailure): void {
    const waiters = this.#waiters;
    this.#waiters = undefined;
    if (waiters !== undefined) for (const resolve of waiters) resolve(failure);
  }

  #whenWoken(): Wait {
    return new Promise((resolve) => void (this.#waiters ??= []).push(resolve));
  }

  #isCommittedBy(decisionRecord: Uint8Array): boolean {
    const decision = decodeDecision(this.key, decisionRecord);
    return (
      decision?.kind === 'applied' &&
      compareVersions(decision.version, versionOf(this.record)) === 0
    );
  }
}

/** Waits for all of `waits`, and resolves to the first failure among them, if any. */
export async function whenAll(waits: readonly Wait[]): Wait {
  return (await Promise.all(waits)).find((failure) => failure !== undefined);
}
