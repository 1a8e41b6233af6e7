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

/** The stages of a replica, by decision key and by the keys that they lock. */
export class StageTable {
  /** Called when the table stops being empty. */
  onFirst: () => void = () => {};
  /** The encoded size of all stages. */
  bytes = 0;
  /** A snapshot has closed at this moment, so no stage at or before it gets a vote. */
  closedUpToMs = 0;
  readonly #stages = new HashChains<Stage>();
  readonly #keys = new HashChains<StagedKey>();
  /** By key hash: how many writes and prepares have been delayed, and have not had their turn. */
  readonly #waitingWriters = new Map<number, number>();

  get size(): number {
    return this.#stages.size;
  }

  /** Lists the stages that are on disk. */
  list(matches: (stage: Stage) => boolean = () => true): Stage[] {
    if (this.size === 0) return [];
    return [...this.#stages].filter((stage) => stage.isSynced && matches(stage));
  }

  /** Returns the stage that this decision key has after the batch in flight. */
  find({ key, keyHash }: HashedKey): Stage | undefined {
    for (let stage = this.#stages.chain(keyHash); stage !== undefined; stage = stage.next)
      if (stage.keyHash === keyHash && !stage.isEnding && compareKeys(stage.key, key) === 0)
        return stage;
    return undefined;
  }

  /** Returns the stage that locks the key after the batch in flight. Writers ask this. */
  findLock(call: HashedKey): Stage | undefined {
    return this.#findKey(call, isStaying)?.stage;
  }

  /** Returns the key's entry in the stage that is on disk. Readers ask this. */
  findSynced(call: HashedKey): StagedKey | undefined {
    return this.#findKey(call, isSynced);
  }

  /** Such a key is not staged again, so that a stream of transactions cannot starve the writer. */
  hasWaitingWriter({ keyHash }: HashedKey): boolean {
    return this.#waitingWriters.size > 0 && this.#waitingWriters.has(keyHash);
  }

  countWaitingWriter({ keyHash }: HashedKey, change: 1 | -1): void {
    const count = (this.#waitingWriters.get(keyHash) ?? 0) + change;
    if (count === 0) this.#waitingWriters.delete(keyHash);
    else this.#waitingWriters.set(keyHash, count);
  }

  /** Whether tombstone GC up to this horizon could drop what a stage of the partition needs. */
  hasAnyUpTo(partition: number, horizon: Uint8Array): boolean {
    return this.list().some(
      ({ key, writes }) =>
        compareVersions(readTransactionId(key), horizonVersion(horizon)) <= 0 &&
        writes.some(({ keyHash }) => partitionOf(keyHash) === partition),
    );
  }

  /**
   * Waits for the matching stages that are on disk now. Afterwards the replica's records include
   * every such commit for which it had voted. Resolves to a failure if one stays undecided.
   */
  whenReleased(matches?: (stage: Stage) => boolean): Promise<ReplicaFailure | undefined> {
    return whenAll(this.list(matches).map((stage) => stage.whenReleased()));
  }

  /** Refuses further stages up to a moment, and waits for the others. No batch may be in flight. */
  closeUpTo(snapshotMs: number): Promise<ReplicaFailure | undefined> {
    this.closedUpToMs = Math.max(this.closedUpToMs, snapshotMs);
    return this.whenReleased(({ record }) => readWallMs(record, VERSION_OFFSET) <= snapshotMs);
  }

  add(stage: Stage): void {
    this.#stages.add(stage);
    for (const write of stage.writes) this.#keys.add(write);
    this.bytes += stage.record.length;
    if (this.size === 1) this.onFirst();
  }

  remove(stage: Stage, failure?: ReplicaFailure): void {
    this.#stages.delete(stage);
    for (const write of stage.writes) this.#keys.delete(write);
    this.bytes -= stage.record.length;
    stage.end(failure);
  }

  /** Removes a stage whose outcome the records do not show. The calls that wait for it fail. */
  discard(stage: Stage): void {
    this.remove(stage, DISCARDED);
  }

  /**
   * Makes the table match the stages that were read from disk. Those that it already has keep their
   * state, so a disk that keeps failing does not make commits undecided. No batch may be in flight.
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

function isStaying(stage: Stage): boolean {
  return !stage.isEnding;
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
