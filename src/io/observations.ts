/** Is told how a replica uses its disk. One group commit runs at a time. */
export interface DiskMeter {
  /** Work waits for the next group commit. */
  queued(): void;
  began(writes: number): void;
  lookedUp(): void;
  /** Called before the writes are answered. */
  ended(hasSynced: boolean): void;
  read<T>(reading: Promise<T>): Promise<T>;
}

/** The reason of a `read-only` node that serves all but new data. */
export const FULL_DISK = 'its disk is full but for a reserve; it takes deletes, and no new data';

/** Ends the reason of a node that members refuse because a later folder has taken its name. */
export const REFUSED_COPY =
  'This node is a copy, or has been replaced: stop it. If it is to replace the other one, start it with an empty folder';

/** A damaged record whose loss an operator has accepted. */
export interface GivenUpRecord {
  readonly key: Uint8Array;
  /** Whether this or another replica had an intact record to put in its place. If not, the key is absent. */
  readonly copied: boolean;
}
