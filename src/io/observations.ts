// Types and messages with which a replica reports on its work and state. They are in io/ so that
// both the layers that produce them and those that display them can import them.

/**
 * Receives a replica's disk activity, for metrics. A group commit stores a batch of writes with one
 * disk sync. Only one runs at a time, and it reports its phases in the order below.
 */
export interface DiskMeter {
  /** Called when work is queued for the next group commit. */
  onWorkQueued(): void;
  /** Called when a group commit starts, with its number of writes. */
  onCommitStarted(writes: number): void;
  /** Called when the commit has looked up the existing records of its keys. */
  onLookupDone(): void;
  /** Called when the commit ends, before the responses to its writes are sent. */
  onCommitEnded(hasSynced: boolean): void;
  /** Times a disk read, and returns its result. */
  timeRead<T>(reading: Promise<T>): Promise<T>;
}

/**
 * The status reason of a node that is `read-only` because of a full disk. It still serves reads and
 * deletes.
 */
export const FULL_DISK_REASON =
  'its disk is full but for a reserve; it takes deletes, and no new data';
/** How the reason begins if the disk has space, but cannot hold more files. */
export const NO_INODES_REASON = 'the disk has no free inodes';
export const INODES_ADVICE =
  'Each file needs an inode (see df -i). Find folders with many files with du --inodes -x, and remove files outside the data folder, or enlarge the volume.';

/**
 * The advice that ends the status reason of a node which the members refuse, because a node with a
 * newer data folder has taken its name.
 */
export const REPLACED_NODE_ADVICE =
  'This node is a copy, or has been replaced: stop it. If it is to replace the other one, start it with an empty folder';

/** A damaged record whose loss an operator has accepted. */
export interface GivenUpRecord {
  readonly key: Uint8Array;
  /**
   * Whether an intact record from this or another replica replaced it. If not, the key is now
   * absent.
   */
  readonly copied: boolean;
}
