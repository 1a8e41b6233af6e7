import { partitionOf } from '../../core/cluster/placement.js';
import {
  changedOf,
  isExpiryTombstone,
  isHead,
  isPlainRecord,
  isTombstone,
  versionOf,
} from '../../core/records/record.js';
import { compareVersions } from '../../core/records/version.js';
import { Epoch } from '../../core/watch/epoch.js';
import { EPOCH_BYTES, type BufferPosition } from '../../core/watch/resume-token.js';
import type { HeldKey } from './held-key.js';
import { horizonVersion } from '../../core/records/horizon.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

/** The buffer is filled for this long after it was last needed, so that a watcher can come back. */
const KEEP_MS = 3_600_000;
/** A node counts as watched for this long after a call. It is longer than any call waits. */
const WATCHED_MS = 60_000;

/** The replica, as its change buffer sees it. */
interface Disk {
  /** Whether the replica serves, and knows what is on its disk. */
  isSound(): boolean;
  serves(partition: number): boolean;
  /** The tombstone GC horizon that it has committed. */
  horizonOf(partition: number): Uint8Array;
  /** Resolves when the batch that is being written has been reported. Rejects if the disk fails. */
  whenReported(): Promise<void>;
}

/** Remembers in memory which keys have changed on this disk, while somebody watches. */
export class ChangeBuffer {
  /** The size of the next epoch. Simulations make it small, so that it runs full. */
  bytes = 32 * 1024 * 1024;
  /** Called when entries were added, or the epoch has ended. It must not read the replica yet. */
  onChange: () => void = () => {};
  /** Called when a watcher comes to a node that had none. */
  onWatched: () => void = () => {};
  /** Each listener gets what every group commit has stored, with or without an epoch. */
  readonly listeners = new Set<(winners: readonly HeldKey[]) => void>();
  #epoch: Epoch | undefined;
  #keptUntilMs = 0;
  #watchedUntilMs = -Infinity;

  constructor(
    private readonly options: Pick<SystemPorts, 'clock' | 'random'>,
    private readonly disk: Disk,
  ) {}

  /** Undefined while nothing is remembered. */
  get epoch(): Epoch | undefined {
    return this.#epoch;
  }

  serves(partition: number): boolean {
    return this.disk.serves(partition);
  }

  /** The epoch, if watchers ask this node. Its comparisons must then be reported. */
  get watched(): Epoch | undefined {
    return this.options.clock.monotonicMs() < this.#watchedUntilMs ? this.#epoch : undefined;
  }

  /** Fills the buffer for a watch on another node, which may move here. Undefined if it can't. */
  keep(): Epoch | undefined {
    if (!this.disk.isSound()) return undefined;
    const { clock, random } = this.options;
    this.#keptUntilMs = clock.monotonicMs() + KEEP_MS;
    this.#epoch ??= new Epoch(Buffer.from(random.bytes(EPOCH_BYTES)).toString('hex'), this.bytes);
    return this.#epoch;
  }

  /** As {@link keep}, for somebody who watches on this node. */
  watch(): Epoch | undefined {
    const before = this.watched;
    const epoch = this.keep();
    this.#watchedUntilMs = this.options.clock.monotonicMs() + WATCHED_MS;
    if (epoch !== before) this.onWatched();
    return epoch;
  }

  /**
   * The records are on disk. If they were added before the sync, a page could pass their entries
   * while no read finds them yet.
   */
  wrote(winners: readonly HeldKey[]): void {
    for (const listener of this.listeners) listener(winners);
    const epoch = this.#epoch;
    if (epoch === undefined || winners.length === 0) return;
    for (const { key, keyHash, stored, winner } of winners) {
      // Copies for a partition that is still joining would push out the entries that watchers need.
      if (!this.serves(partitionOf(keyHash))) continue;
      if (this.#staysAbsent(keyHash, winner as Uint8Array, stored)) continue;
      if (!repeats(winner as Uint8Array, stored)) epoch.add(key, keyHash, winner);
    }
    if (this.options.clock.monotonicMs() > this.#keptUntilMs) this.end();
    else this.onChange();
  }

  /**
   * Whether a round has stored a tombstone for a key that was absent anyway, as it does for an
   * intent. Its last change is then the version of absence. Any other tombstone below the horizon
   * may be a delete that this replica missed, of a value that a watcher got from another replica.
   */
  #staysAbsent(keyHash: number, record: Uint8Array, before: Uint8Array | undefined): boolean {
    if (isPlainRecord(record) || !isTombstone(record) || !isTombstone(before ?? record))
      return false;
    const changed = changedOf(record);
    const horizon = horizonVersion(this.disk.horizonOf(partitionOf(keyHash)));
    return changed.wallMs === 0 || compareVersions(changed, horizon) === 0;
  }

  /** A damaged record has been replaced, perhaps by a newer one that this disk never had. */
  repaired(key: Uint8Array, keyHash: number, record: Uint8Array | undefined): void {
    this.#epoch?.add(key, keyHash, record);
    this.onChange();
  }

  /** Ends the epoch, because the disk may have changes without an entry. */
  end(): void {
    this.#epoch = undefined;
    this.onChange();
  }

  /** Reports a comparison that began in `epoch` and counts (core/watch/comparisons.ts). */
  async compared(
    epoch: Epoch,
    nodeId: string,
    beganMs: number,
    theirs: BufferPosition | undefined,
  ): Promise<void> {
    try {
      // The comparison may have read records from the disk whose entries are still to come.
      await this.disk.whenReported();
    } catch {
      return;
    }
    epoch.comparisons.add(nodeId, { beganMs, theirs, ownPosition: epoch.position });
  }
}

/**
 * Whether users see no change: an expired value was replaced with its tombstone, or a round is
 * known to have stored the same value again.
 */
function repeats(record: Uint8Array, before: Uint8Array | undefined): boolean {
  if (before === undefined) return false;
  if (isExpiryTombstone(record)) return compareVersions(versionOf(record), versionOf(before)) === 0;
  if (isPlainRecord(record) || !isHead(before)) return false;
  return compareVersions(changedOf(record), changedOf(before)) === 0;
}
