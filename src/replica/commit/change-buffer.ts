// The replica's source of events for watches. After each sync, the group commit reports the stored
// records here, and their keys are appended to an in-memory buffer that watches read.
//
// An *epoch* is one uninterrupted recording: a buffer position is valid only within its epoch. An
// epoch starts when a watch needs it, and ends if a change may have been missed or no watch has
// needed it for an hour.

import { partitionOf } from '../../core/cluster/placement.js';
import {
  changedVersionOf,
  isExpiryTombstone,
  isHead,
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
/** A node counts as watched for this long after a watch call. No call waits as long as this. */
const WATCHED_MS = 60_000;

/** What the change buffer needs from its replica. */
interface ChangeSource {
  /** Returns whether the replica is serving, and knows what is on its disk. */
  isHealthy(): boolean;
  serves(partition: number): boolean;
  /** Returns the partition's committed tombstone GC horizon. */
  horizonOf(partition: number): Uint8Array;
  /**
   * Resolves when the batch in flight has been reported to the buffer. Rejects if the disk fails.
   */
  whenReported(): Promise<void>;
}

/** Records which keys have changed on this replica, as long as watches need that. */
export class ChangeBuffer {
  /** The capacity of the next epoch. Simulations reduce it to make the buffer overflow. */
  bytes = 32 * 1024 * 1024;
  /**
   * Called when entries were added or the epoch ended. It must not read the replica synchronously.
   */
  onChange: () => void = () => {};
  /** Called when a node that had no watchers gets one. */
  onWatched: () => void = () => {};
  /** Each listener receives the records that every group commit stores, even without an epoch. */
  readonly listeners = new Set<(winners: readonly GroupKeyState[]) => void>();
  #epoch: Epoch | undefined;
  #recordUntilMs = 0;
  #watchedUntilMs = -Infinity;

  constructor(
    private readonly options: Pick<SystemPorts, 'clock' | 'random'>,
    private readonly source: ChangeSource,
  ) {}

  /** The current epoch, or undefined while nothing is being recorded. */
  get epoch(): Epoch | undefined {
    return this.#epoch;
  }

  serves(partition: number): boolean {
    return this.source.serves(partition);
  }

  /**
   * The current epoch, if this node has watchers. Its anti-entropy comparisons must then be
   * reported to {@link recordComparison}.
   */
  get watchedEpoch(): Epoch | undefined {
    return this.options.clock.monotonicMs() < this.#watchedUntilMs ? this.#epoch : undefined;
  }

  /**
   * Starts or extends recording, for a watch on another node that may fail over to this one.
   * Returns the epoch, or undefined if the replica is not healthy.
   */
  keepRecording(): Epoch | undefined {
    if (!this.source.isHealthy()) return undefined;
    const { clock, random } = this.options;
    this.#recordUntilMs = clock.monotonicMs() + RECORDING_IDLE_MS;
    this.#epoch ??= new Epoch(Buffer.from(random.bytes(EPOCH_BYTES)).toString('hex'), this.bytes);
    return this.#epoch;
  }

  /** Like {@link keepRecording}, for a watch that this node serves. */
  watch(): Epoch | undefined {
    const before = this.watchedEpoch;
    const epoch = this.keepRecording();
    this.#watchedUntilMs = this.options.clock.monotonicMs() + WATCHED_MS;
    if (epoch !== before) this.onWatched();
    return epoch;
  }

  /**
   * Adds entries for records that have been synced. If they were added before the sync, a watch
   * page could advance past the entries while reads cannot find the records yet.
   */
  onWritten(winners: readonly GroupKeyState[]): void {
    for (const listener of this.listeners) listener(winners);
    const epoch = this.#epoch;
    if (epoch === undefined || winners.length === 0) return;
    for (const { key, keyHash, stored, winner } of winners) {
      // Records copied into a partition that is not served yet would evict entries that watchers
      // need.
      if (!this.serves(partitionOf(keyHash))) continue;
      if (this.#staysAbsent(keyHash, winner as Uint8Array, stored)) continue;
      if (!isInvisibleChange(winner as Uint8Array, stored)) epoch.add(key, keyHash, winner);
    }
    if (this.options.clock.monotonicMs() > this.#recordUntilMs) this.end();
    else this.onChange();
  }

  /**
   * Returns whether a Paxos round has stored a tombstone for a key that was already absent, as it
   * does to hold a transaction's intent. The record's last change is then the version of an absent
   * key: zero or the horizon. Any other tombstone below the horizon may be a delete that this
   * replica missed, of a value that a watcher received from another replica.
   */
  #staysAbsent(keyHash: number, record: Uint8Array, before: Uint8Array | undefined): boolean {
    if (isPlainRecord(record) || !isTombstone(record) || !isTombstone(before ?? record))
      return false;
    const changed = changedVersionOf(record);
    const horizon = horizonVersion(this.source.horizonOf(partitionOf(keyHash)));
    return changed.wallMs === 0 || compareVersions(changed, horizon) === 0;
  }

  /** Adds an entry for a repaired record, which may be newer than any that this replica had. */
  onRepaired(key: Uint8Array, keyHash: number, record: Uint8Array | undefined): void {
    this.#epoch?.add(key, keyHash, record);
    this.onChange();
  }

  /** Ends the epoch, because the disk may have changes without an entry. */
  end(): void {
    this.#epoch = undefined;
    this.onChange();
  }

  /**
   * Records a successful anti-entropy comparison with `nodeId` that began in `epoch`. `theirs` is
   * that node's buffer position. core/watch/comparisons.ts explains how watches use this.
   */
  async recordComparison(
    epoch: Epoch,
    nodeId: string,
    startedAtMs: number,
    peerPosition: BufferPosition | undefined,
  ): Promise<void> {
    try {
      // The comparison may have read records from disk whose entries have not been added yet.
      await this.source.whenReported();
    } catch {
      return;
    }
    epoch.comparisons.add(nodeId, { startedAtMs, peerPosition, ownPosition: epoch.position });
  }
}

/**
 * Returns whether the record changes nothing that users see: an expired value was replaced with its
 * tombstone, or a Paxos round is known to have stored the same value again.
 */
function isInvisibleChange(record: Uint8Array, before: Uint8Array | undefined): boolean {
  if (before === undefined) return false;
  if (isExpiryTombstone(record)) return compareVersions(versionOf(record), versionOf(before)) === 0;
  if (isPlainRecord(record) || !isHead(before)) return false;
  return compareVersions(changedVersionOf(record), changedVersionOf(before)) === 0;
}
