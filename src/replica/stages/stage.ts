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
 * One key of a stage. It is also the call that stores the key's record at the release. By then the
 * record is committed, so it counts as a copy.
 */
export class StagedKey implements StagedWrite, ApplyCall, Chained<StagedKey> {
  readonly source = 'copy';
  readonly deadlineMs = Infinity;
  readonly placementVersion = 0;
  readonly traceparent = NO_BYTES;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly base: Uint8Array;
  readonly horizon: Uint8Array;
  readonly record: Uint8Array;
  /** Whether a batch may have stored a later record than this one. */
  isSuperseded = false;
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
 * What has become of the replica's vote. Only memory has this, so every vote is `binding` after a
 * restart.
 *
 *   state      meaning                                            next
 *   tentative  this node coordinates, and nobody relies on it     any other
 *   binding    another node may have counted it                   committed, aborted
 *   withdrawn  it will not be counted or reported
 *   committed  the decision commits this stage
 *   aborted    the decision is an abort, or another attempt's
 */
type VoteState = 'tentative' | 'binding' | 'withdrawn' | 'committed' | 'aborted';

/**
 * Where the stage is. The *batch* is the group commit in flight.
 *
 *   state     on disk  after the batch  next
 *   adding    no       yes              stored, canceled
 *   canceled  no       no
 *   stored    yes      yes              removing
 *   removing  yes      no               stored, if the batch fails
 */
type DiskState = 'adding' | 'canceled' | 'stored' | 'removing';

type Wait = Promise<ReplicaFailure | undefined>;

/** A stage on this replica, and the calls that wait for it. */
export class Stage implements Chained<Stage> {
  readonly coordinatorId: string;
  readonly writes: readonly StagedKey[];
  /** How long it has been waiting for its release, as counted by the watchdog. */
  ageMs = 0;
  /** Whether no further release is to be expected: one has arrived, or the store was reopened. */
  expectsNoRelease = false;
  next: Stage | undefined;
  #vote: VoteState;
  #disk: DiskState = 'adding';
  #decision: Uint8Array | undefined;
  /** Set once waiting is pointless, with a failure if the stage was not released. */
  #end: { readonly failure: ReplicaFailure | undefined } | undefined;
  #waiters: ((failure: ReplicaFailure | undefined) => void)[] | undefined;

  /**
   * Returns undefined if the record is not a stage. The caller has verified its checksum. The vote
   * is tentative if `tentativeFor` is the stage's coordinator.
   */
  static decode(
    { key, keyHash }: HashedKey,
    record: Uint8Array,
    keyGroups: boolean,
    tentativeFor?: string,
  ): Stage | undefined {
    const body = isDecisionKey(key) ? decodeStage(record) : undefined;
    return body && new Stage(key, keyHash, record, body, keyGroups, tentativeFor);
  }

  private constructor(
    /** The key of the transaction's decision. */
    readonly key: Uint8Array,
    readonly keyHash: KeyHash,
    readonly record: Uint8Array,
    { coordinatorId, writes }: StageBody,
    keyGroups: boolean,
    tentativeFor: string | undefined,
  ) {
    this.coordinatorId = coordinatorId;
    this.writes = writes.map((write) => new StagedKey(this, write, keyGroups));
    this.#vote = coordinatorId === tentativeFor ? 'tentative' : 'binding';
  }

  get vote(): VoteState {
    return this.#vote;
  }

  /** The record of the chosen decision, in the states `committed` and `aborted`. */
  get decision(): Uint8Array | undefined {
    return this.#decision;
  }

  get isCommitted(): boolean {
    return this.#vote === 'committed';
  }

  /** Whether this replica will never store the stage's records. Others may, if it has withdrawn. */
  get isVoid(): boolean {
    return this.#vote === 'aborted' || this.#vote === 'withdrawn';
  }

  get isUndecided(): boolean {
    return this.#vote === 'tentative' || this.#vote === 'binding';
  }

  /** Whether it is on disk. Until then, nobody has counted the replica's vote. */
  get isSynced(): boolean {
    return this.#disk === 'stored' || this.#disk === 'removing';
  }

  /** Whether it is gone after the batch in flight. */
  get isEnding(): boolean {
    return this.#disk === 'removing' || this.#disk === 'canceled';
  }

  get isAwaited(): boolean {
    return this.#waiters !== undefined;
  }

  get partitions(): number[] {
    return this.writes.map(({ keyHash }) => partitionOf(keyHash));
  }

  hasKeyIn(partitions: PartitionSet): boolean {
    return this.writes.some(({ keyHash }) => hasPartition(partitions, partitionOf(keyHash)));
  }

  /** Call this before relying on the vote. Returns false if it has been withdrawn. */
  bindVote(): boolean {
    if (this.#vote === 'tentative') this.#vote = 'binding';
    return this.#vote !== 'withdrawn';
  }

  /** Has no effect unless the vote is tentative. The keys stay locked until the stage is removed. */
  withdrawVote(): void {
    if (this.#vote !== 'tentative') return;
    this.#vote = 'withdrawn';
    this.wake();
  }

  /** Takes the record of a chosen decision. It may commit another attempt of the transaction. */
  learn(decisionRecord: Uint8Array): void {
    if (this.isUndecided) {
      this.#decision = decisionRecord;
      this.#vote = this.#isCommittedBy(decisionRecord) ? 'committed' : 'aborted';
      this.wake();
    } else if (isThorough() && this.#decision !== undefined) {
      invariant(
        this.isCommitted === this.#isCommittedBy(decisionRecord),
        'a stage would be both committed and aborted',
      );
    }
  }

  markStored(): void {
    this.#disk = 'stored';
  }

  markEnding(): void {
    this.#disk = this.isSynced ? 'removing' : 'canceled';
  }

  /** Ends all waits, present and future. Without a `failure`, the records show the outcome. */
  end(failure: ReplicaFailure | undefined): void {
    this.#end = { failure };
    this.wake(failure);
  }

  /** Resolves to a failure if the wait is given up, as it is whenever a recovery fails. */
  async whenReleased(): Wait {
    while (this.#end === undefined) {
      const failure = await this.#whenWoken();
      if (failure !== undefined) return failure;
    }
    return this.#end.failure;
  }

  /** Like {@link whenReleased}, but does not wait for the disk once the outcome is known. */
  whenDecided(): Wait {
    if (!this.isUndecided) return Promise.resolve(undefined);
    return this.#end === undefined ? this.#whenWoken() : Promise.resolve(this.#end.failure);
  }

  /** With a `failure`, the waiting calls are refused. */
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

/** Resolves when all waits have ended, to the failure of the first one that has failed. */
export async function whenAll(waits: readonly Wait[]): Wait {
  return (await Promise.all(waits)).find((failure) => failure !== undefined);
}
