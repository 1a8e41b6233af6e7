import { hashKey } from '../../core/cluster/key-groups.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { HashChains } from '../../core/hash-chains.js';
import { horizonVersion } from '../../core/records/horizon.js';
import { isIntact, VERSION_OFFSET } from '../../core/records/record.js';
import { compareVersions, readWallMs } from '../../core/records/version.js';
import { compareKeys } from '../../core/scans/key-range.js';
import { readTransactionId } from '../../core/transactions/decision.js';
import { haveSameVersion } from '../../core/transactions/stages/stage-body.js';
import type { HashedKey, ReplicaFailure } from '../../io/messages/peer.js';
import { readCursorPages, StoreError, type Store } from '../../io/ports/store.js';
import { refused } from '../failure.js';
import { ALL_STAGES, userKeyOf } from '../store/layout.js';
import { Stage, whenAll, type StagedKey } from './stage.js';

const STAGES_PER_READ = 16;
const DISCARDED = refused('UNAVAILABLE', 'the replica is reloading or rebuilding the key');

/**
 * The in-memory index of a replica's stages, by decision key and by the keys that they lock.
 *
 * A group commit changes the table before its batch of writes is on disk (the *batch in flight*).
 * Writes join that batch or a later one, so they look up the state after the batch. Reads look up
 * the state on disk.
 */
export class StageTable {
  /** Called when the table stops being empty. */
  onFirstStage: () => void = () => {};
  /** The encoded size of all stages. */
  bytes = 0;
  /**
   * The time of the latest backup snapshot for which {@link closeUpTo} was called. A stage with a
   * version up to this time gets no vote, because its commit would be missing from that snapshot.
   */
  closedUpToMs = 0;
  /** The stages, by the hash of their decision key. Entries of one bucket are linked by `next`. */
  readonly #stages = new HashChains<Stage>();
  /** The keys that the stages lock, by their hash. */
  readonly #keys = new HashChains<StagedKey>();
  /**
   * By key hash: the number of writes and Paxos prepares that a stage has delayed, and that have
   * not run yet.
   */
  readonly #waitingWriters = new Map<number, number>();

  get size(): number {
    return this.#stages.size;
  }

  /** Lists the stages that are on disk. */
  list(matches: (stage: Stage) => boolean = () => true): Stage[] {
    if (this.size === 0) return [];
    return [...this.#stages].filter((stage) => stage.isSynced && matches(stage));
  }

  /** Finds a stage by its decision key, unless the batch in flight removes that stage. */
  find({ key, keyHash }: HashedKey): Stage | undefined {
    for (let stage = this.#stages.chain(keyHash); stage !== undefined; stage = stage.next)
      if (stage.keyHash === keyHash && !stage.isBeingRemoved && compareKeys(stage.key, key) === 0)
        return stage;
    return undefined;
  }

  /** For writes: returns the stage that will lock the key after the batch in flight. */
  findLock(call: HashedKey): Stage | undefined {
    return this.#findKey(call, isNotBeingRemoved)?.stage;
  }

  /** For reads: returns the key's entry in a stage that is on disk now. */
  findSynced(call: HashedKey): StagedKey | undefined {
    return this.#findKey(call, isSynced);
  }

  /**
   * Whether a delayed write or prepare waits for the key. The replica then votes for no new stage
   * on that key, so that a stream of transactions cannot starve the writer.
   */
  hasWaitingWriter({ keyHash }: HashedKey): boolean {
    return this.#waitingWriters.size > 0 && this.#waitingWriters.has(keyHash);
  }

  /**
   * Call this with 1 when a stage delays a write or prepare, and with -1 once that call has run.
   */
  countWaitingWriter({ keyHash }: HashedKey, change: 1 | -1): void {
    const count = (this.#waitingWriters.get(keyHash) ?? 0) + change;
    if (count === 0) this.#waitingWriters.delete(keyHash);
    else this.#waitingWriters.set(keyHash, count);
  }

  /**
   * Whether a stage with a key in the partition has a transaction id at or below `horizon`.
   * Tombstone GC must then wait, because it could drop that transaction's decision. A recovery that
   * found no decision might abort a transaction that has committed.
   */
  hasAnyUpTo(partition: number, horizon: Uint8Array): boolean {
    return this.list().some(
      ({ key, writes }) =>
        compareVersions(readTransactionId(key), horizonVersion(horizon)) <= 0 &&
        writes.some(({ keyHash }) => partitionOf(keyHash) === partition),
    );
  }

  /**
   * Waits for the release of the matching stages that are on disk now. Afterwards, the replica's
   * records include those of them that have committed. Resolves to a failure if a stage cannot be
   * released.
   */
  whenReleased(matches?: (stage: Stage) => boolean): Promise<ReplicaFailure | undefined> {
    return whenAll(this.list(matches).map((stage) => stage.whenReleased()));
  }

  /**
   * For a snapshot: refuses new stages with versions up to `snapshotMs`, and waits for the release
   * of such stages that exist. No batch may be in flight, because the wait covers only stages on
   * disk, and would miss one that the batch adds.
   */
  closeUpTo(snapshotMs: number): Promise<ReplicaFailure | undefined> {
    this.closedUpToMs = Math.max(this.closedUpToMs, snapshotMs);
    return this.whenReleased(({ record }) => readWallMs(record, VERSION_OFFSET) <= snapshotMs);
  }

  add(stage: Stage): void {
    this.#stages.add(stage);
    for (const write of stage.writes) this.#keys.add(write);
    this.bytes += stage.record.length;
    if (this.size === 1) this.onFirstStage();
  }

  /** Removes a stage, and wakes the calls that wait for it. With a `failure`, those calls fail. */
  remove(stage: Stage, failure?: ReplicaFailure): void {
    this.#stages.delete(stage);
    for (const write of stage.writes) this.#keys.delete(write);
    this.bytes -= stage.record.length;
    stage.endWaits(failure);
  }

  /**
   * Removes a stage without releasing it. The replica's records may lack its commit, so the calls
   * that wait for it fail.
   */
  discard(stage: Stage): void {
    this.remove(stage, DISCARDED);
  }

  /**
   * Makes the table match the stages that were read from disk, at startup or after a failed sync. A
   * stage that is already in the table keeps its state, so that its decision is not forgotten each
   * time the disk fails. No batch may be in flight.
   */
  reset(loaded: readonly Stage[]): void {
    const onDisk = new Set(
      loaded.map((stage) => {
        const known = this.find(stage);
        return known && haveSameVersion(known.record, stage.record) ? known : stage;
      }),
    );
    for (const stage of this.list()) if (!onDisk.has(stage)) this.discard(stage);
    for (const stage of onDisk) {
      // The release may have been missed or lost, so the replica must find out the decision itself.
      stage.expectsNoRelease = true;
      if (this.find(stage) === undefined) this.add(stage);
    }
  }

  #findKey({ key, keyHash }: HashedKey, matches: (stage: Stage) => boolean): StagedKey | undefined {
    for (let write = this.#keys.chain(keyHash); write !== undefined; write = write.next)
      if (write.keyHash === keyHash && matches(write.stage) && compareKeys(write.key, key) === 0)
        return write;
    return undefined;
  }
}

function isNotBeingRemoved(stage: Stage): boolean {
  return !stage.isBeingRemoved;
}

function isSynced(stage: Stage): boolean {
  return stage.isSynced;
}

/** Reads the stages from disk. Rejects with a 'corrupt' StoreError if one fails its checksum. */
export async function loadStages(store: Store, keyGroups: boolean): Promise<Stage[]> {
  const stages: Stage[] = [];
  for await (const entries of readCursorPages(store.cursor(ALL_STAGES), STAGES_PER_READ)) {
    for (const [storeKey, record] of entries) {
      const key = userKeyOf(storeKey);
      const keyHash = hashKey(key, keyGroups);
      const stage = isIntact(keyHash, record)
        ? Stage.decode({ key, keyHash }, record, keyGroups)
        : undefined;
      if (stage === undefined)
        throw new StoreError('corrupt', 'a staged transaction fails its checksum');
      stage.markStored();
      stages.push(stage);
    }
  }
  return stages;
}
