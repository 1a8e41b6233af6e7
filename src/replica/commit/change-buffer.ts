// The replica's source of events for watches: an in-memory buffer of recently changed keys.
//
// 1. A watch calls `recordForWatch`, which starts an epoch.
// 2. After each disk sync, the group commit calls `onWritten`, which appends the changed keys.
// 3. `onChange` wakes the watches, which read the new entries from the epoch.
// 4. `endEpoch` ends the recording if a change may have been missed, or if no watch has needed the
//    recording for an hour.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import { hasPartition, type PartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { SMALL_MEMORY } from '../../core/memory-plan.js';
import {
  changedVersionOf,
  isExpiryTombstone,
  isExtendedHeader,
  isPlainRecord,
  isTombstone,
  versionOf,
} from '../../core/records/record.js';
import { compareVersions } from '../../core/records/version.js';
import { Epoch } from '../../core/watch/epoch.js';
import { EPOCH_BYTES, type BufferPosition } from '../../core/watch/resume-token.js';
import type { GroupKeyState } from './group-key-state.js';
import { horizonVersion } from '../../core/records/horizon.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

/** Recording continues this long after it was last needed, so that a watcher can resume. */
const RECORDING_IDLE_MS = 3_600_000;
/**
 * A node counts as watched for this long after a watch call. It exceeds the longest time for which
 * a watch call waits for changes.
 */
const WATCHED_MS = 60_000;

/** What the change buffer needs from its replica. */
interface ChangeSource {
  /** Returns whether the replica is serving, and its disk has not failed. */
  isHealthy(): boolean;
  /** Returns the partitions that the replica currently serves. */
  servedPartitions(): PartitionSet;
  /**
   * Returns the partition's tombstone GC horizon: the version up to which tombstones are dropped.
   */
  horizonOf(partition: number): Uint8Array;
  /**
   * Resolves when the current stages have been released, and their records and the batch in flight
   * have been reported to the buffer. Rejects if the disk fails, or a stage stays undecided.
   */
  whenReported(): Promise<void>;
}

/** Records which keys have changed on this replica, as long as watches need that. */
export class ChangeBuffer {
  /** The memory for the entries of the next epoch. */
  bytes: number = SMALL_MEMORY.changeBytes;
  /**
   * Called when entries were added or the epoch ended. It must not read the replica synchronously.
   */
  onChange: () => void = () => {};
  /** Called when a node that had no watchers gets one. */
  onWatched: () => void = () => {};
  /**
   * Each listener is called after every group commit, even while there is no epoch. `winners` are
   * the keys for which the commit has stored a new record.
   */
  readonly listeners = new Set<(winners: readonly GroupKeyState[]) => void>();
  #epoch: Epoch | undefined;
  /** The monotonic times until which recording continues, and the node counts as watched. */
  #recordUntilMs = 0;
  #watchedUntilMs = -Infinity;
  #source!: ChangeSource;

  constructor(private readonly options: Pick<SystemPorts, 'clock' | 'random'>) {}

  /** Connects the buffer to its replica. Call this before any other method. */
  start(source: ChangeSource): void {
    this.#source = source;
  }

  /** The current epoch, or undefined while nothing is being recorded. */
  get epoch(): Epoch | undefined {
    return this.#epoch;
  }

  get servedPartitions(): PartitionSet {
    return this.#source.servedPartitions();
  }

  serves(partition: number): boolean {
    return hasPartition(this.servedPartitions, partition);
  }

  /**
   * The current epoch, if this node has watchers. While it has, anti-entropy must report each
   * comparison with another replica to {@link recordComparison}.
   */
  get watchedEpoch(): Epoch | undefined {
    return this.options.clock.monotonicMs() < this.#watchedUntilMs ? this.#epoch : undefined;
  }

  /**
   * Starts or extends recording, for a watch on another node that may fail over to this one.
   * Returns the epoch, or undefined if the replica is not healthy.
   */
  keepRecording(): Epoch | undefined {
    if (!this.#source.isHealthy()) return undefined;
    const { clock, random } = this.options;
    this.#recordUntilMs = clock.monotonicMs() + RECORDING_IDLE_MS;
    this.#epoch ??= new Epoch(Buffer.from(random.bytes(EPOCH_BYTES)).toString('hex'), this.bytes);
    return this.#epoch;
  }

  /** Like {@link keepRecording}, for a watch that this node serves. Marks the node as watched. */
  recordForWatch(): Epoch | undefined {
    const previousEpoch = this.watchedEpoch;
    const epoch = this.keepRecording();
    this.#watchedUntilMs = this.options.clock.monotonicMs() + WATCHED_MS;
    // The epochs differ if the node had no watchers, or if a new epoch has started.
    if (epoch !== previousEpoch) this.onWatched();
    return epoch;
  }

  /**
   * Adds an entry for each key whose new record (`winner`) has replaced the old one (`stored`) on
   * disk. Call this only after the sync. Otherwise a watch could advance past the entries while
   * reads cannot find the records yet.
   */
  onWritten(winners: readonly GroupKeyState[]): void {
    for (const listener of this.listeners) listener(winners);
    const epoch = this.#epoch;
    if (epoch === undefined || winners.length === 0) return;
    for (const { key, keyHash, stored, winner } of winners) {
      // Skip records that are copied into a partition that is not served yet. They would evict
      // entries that watchers need.
      if (!this.serves(partitionOf(keyHash))) continue;
      if (this.#staysAbsent(keyHash, winner as Uint8Array, stored)) continue;
      if (!isInvisibleChange(winner as Uint8Array, stored)) epoch.add(key, keyHash, winner);
    }
    if (this.options.clock.monotonicMs() > this.#recordUntilMs) this.endEpoch();
    else this.onChange();
  }

  /**
   * Returns whether the key was absent and still is, so that watchers need no event. A Paxos round
   * may store a tombstone for an absent key, for example to attach a transaction's provisional
   * write.
   */
  #staysAbsent(keyHash: KeyHash, record: Uint8Array, before: Uint8Array | undefined): boolean {
    // A plain record is one that was written without Paxos.
    if (isPlainRecord(record) || !isTombstone(record)) return false;
    const hadValue = before !== undefined && !isTombstone(before);
    if (hadValue) return false;
    // The record says when its value last changed. For a key that was absent all along, that is
    // zero or exactly the GC horizon. Any other tombstone needs an event: it may be a delete that
    // this replica missed, of a value that a watcher received from another replica.
    const changedVersion = changedVersionOf(record);
    const horizon = horizonVersion(this.#source.horizonOf(partitionOf(keyHash)));
    return changedVersion.wallMs === 0 || compareVersions(changedVersion, horizon) === 0;
  }

  /** Adds an entry for a repaired record, which may be newer than any that this replica had. */
  onRepaired(key: Uint8Array, keyHash: KeyHash, record: Uint8Array | undefined): void {
    this.#epoch?.add(key, keyHash, record);
    this.onChange();
  }

  /** Ends the epoch, because the disk may have changes without an entry. */
  endEpoch(): void {
    this.#epoch = undefined;
    this.onChange();
  }

  /**
   * Records a successful anti-entropy comparison with `nodeId` that began in `epoch`.
   *
   * This replica now has every write that the other node had at `startedAtMs`. From that, watches
   * learn up to what time they have seen every write. `peerPosition` is the matching position in
   * the other node's change buffer, from which a watch can resume there.
   */
  async recordComparison(
    epoch: Epoch,
    nodeId: string,
    startedAtMs: number,
    peerPosition: BufferPosition | undefined,
  ): Promise<void> {
    try {
      // The comparison may have read records from disk whose entries have not been added yet.
      await this.#source.whenReported();
    } catch {
      // The buffer may lack an acknowledged write, so the comparison proves nothing.
      return;
    }
    epoch.comparisons.add(nodeId, { startedAtMs, peerPosition, ownPosition: epoch.position });
  }
}

/**
 * Returns whether the record changes nothing that users see: an expired value was replaced with its
 * tombstone, or a Paxos round is known to have stored the same value again.
 */
function isInvisibleChange(record: Uint8Array, previousRecord: Uint8Array | undefined): boolean {
  if (previousRecord === undefined) return false;
  if (isExpiryTombstone(record))
    return compareVersions(versionOf(record), versionOf(previousRecord)) === 0;
  // A write without Paxos is always a change.
  if (isPlainRecord(record)) return false;
  // `previousRecord` may be only a header, which lacks the field that says when its value last
  // changed.
  const hasAllMetadata = isExtendedHeader(previousRecord);
  if (!hasAllMetadata) return false;
  return compareVersions(changedVersionOf(record), changedVersionOf(previousRecord)) === 0;
}
