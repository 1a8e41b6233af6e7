import { NO_BYTES } from '../../core/bytes.js';
import { hasPartition, type PartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import type { Chained } from '../../core/hash-chains.js';
import { hash32 } from '../../core/records/hash.js';
import { versionOf } from '../../core/records/record.js';
import { compareVersions } from '../../core/records/version.js';
import { decodeDecision, isDecisionKey } from '../../core/transactions/decision.js';
import { decodeStage, type StageBody, type StagedWrite } from '../../core/transactions/stage.js';
import type { ApplyCall, ReplicaFailure } from '../../io/messages/peer.js';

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
  readonly keyHash: number;
  readonly base: Uint8Array;
  readonly horizon: Uint8Array;
  readonly record: Uint8Array;
  /** Whether a batch may have stored a later record than this one. */
  isSuperseded = false;
  next: StagedKey | undefined;

  constructor(
    readonly stage: Stage,
    { key, base, horizon, record }: StagedWrite,
  ) {
    this.key = key;
    this.keyHash = hash32(key);
    this.base = base;
    this.horizon = horizon;
    this.record = record;
  }

  onApplied(): void {}
}

/** A stage on this replica, and the calls that wait for it. */
export class Stage implements Chained<Stage> {
  readonly keyHash: number;
  readonly coordinatorId: string;
  readonly writes: readonly StagedKey[];
  /** Whether it is on disk. Until then, nobody has counted the replica's vote. */
  isSynced = false;
  /** Whether the batch in flight removes it. */
  isEnding = false;
  /** How long it has been waiting for its release, as counted by recovery. */
  ageMs = 0;
  /** Whether no further release is to be expected: one has arrived, or the store was reopened. */
  expectsNoRelease = false;
  /** Recovery pauses until this age after a failure. */
  retryAtAgeMs = 0;
  next: Stage | undefined;
  #decision: Uint8Array | undefined;
  #isCommitted = false;
  /** Set once the stage has left the table, with a failure if it was not released. */
  #end: { readonly failure: ReplicaFailure | undefined } | undefined;
  #waiters: ((failure: ReplicaFailure | undefined) => void)[] | undefined;

  /** Returns undefined if the record is not a stage. The caller has verified its checksum. */
  static decode(key: Uint8Array, record: Uint8Array): Stage | undefined {
    const body = isDecisionKey(key) ? decodeStage(record) : undefined;
    return body && new Stage(key, record, body);
  }

  private constructor(
    /** The key of the transaction's decision. */
    readonly key: Uint8Array,
    readonly record: Uint8Array,
    { coordinatorId, writes }: StageBody,
  ) {
    this.keyHash = hash32(key);
    this.coordinatorId = coordinatorId;
    this.writes = writes.map((write) => new StagedKey(this, write));
  }

  /** The record of the chosen decision, if it is known. That does not survive a restart. */
  get decision(): Uint8Array | undefined {
    return this.#decision;
  }

  get isCommitted(): boolean {
    return this.#isCommitted;
  }

  get isAborted(): boolean {
    return this.#decision !== undefined && !this.#isCommitted;
  }

  get isAwaited(): boolean {
    return this.#waiters !== undefined;
  }

  hasKeyIn(partitions: PartitionSet): boolean {
    return this.writes.some(({ keyHash }) => hasPartition(partitions, partitionOf(keyHash)));
  }

  /** Takes the record of a chosen decision. It may commit another attempt of the transaction. */
  learn(decisionRecord: Uint8Array): void {
    if (this.#decision !== undefined) return;
    const decision = decodeDecision(this.key, decisionRecord);
    this.#decision = decisionRecord;
    this.#isCommitted =
      decision?.kind === 'applied' &&
      compareVersions(decision.version, versionOf(this.record)) === 0;
    this.wake();
  }

  /** Call this when the stage is removed. Without a `failure`, the records show its outcome. */
  end(failure: ReplicaFailure | undefined): void {
    this.#end = { failure };
    this.wake(failure);
  }

  /** Resolves to a failure if the wait is given up, as it is whenever a recovery fails. */
  async whenReleased(): Promise<ReplicaFailure | undefined> {
    while (this.#end === undefined) {
      const failure = await this.whenChanged();
      if (failure !== undefined) return failure;
    }
    return this.#end.failure;
  }

  /** Like {@link whenReleased}, but also resolves when the decision becomes known. */
  whenChanged(): Promise<ReplicaFailure | undefined> {
    if (this.#end !== undefined) return Promise.resolve(this.#end.failure);
    return new Promise((resolve) => void (this.#waiters ??= []).push(resolve));
  }

  /** With a `failure`, the waiting calls are refused. */
  wake(failure?: ReplicaFailure): void {
    const waiters = this.#waiters;
    this.#waiters = undefined;
    if (waiters !== undefined) for (const resolve of waiters) resolve(failure);
  }
}

export async function whenAllReleased(
  stages: readonly Stage[],
): Promise<ReplicaFailure | undefined> {
  const failures = await Promise.all(stages.map((stage) => stage.whenReleased()));
  return failures.find((failure) => failure !== undefined);
}
