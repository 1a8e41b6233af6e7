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

/** A damaged record whose loss an operator has accepted. */
export interface GivenUpRecord {
  readonly key: Uint8Array;
  /** Whether another replica had a record to put in its place. If not, the key is absent. */
  readonly copied: boolean;
}
