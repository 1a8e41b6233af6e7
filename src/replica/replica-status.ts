/** What `kvctl node status` and metrics show of a replica. */
export interface ReplicaStatus {
  readonly commitCounter: number;
  /** Records that have become the newest of their key on disk. */
  readonly applied: number;
  /** Calls that found an equal or a newer record on disk. */
  readonly kept: number;
  /** Calls refused because their version was too far ahead of the clock. */
  readonly driftRefusals: number;
  /** Times that a stored record failed its checksum when it was read or looked up. */
  readonly corrupt: number;
  /** Calls that wait for a commit. */
  readonly waiting: number;
  /** About how many bytes are on disk; undefined if the disk does not tell. */
  readonly storeBytes: number | undefined;
  /**
   * Bytes of keys that are not deleted, before compression; undefined until a partition has been
   * swept: {@link Sweeper.liveBytes}.
   */
  readonly liveBytes: number | undefined;
  /** Keys looked up in the store and cursors opened. */
  readonly storeReads: number;
  readonly filterComplete: boolean;
  readonly stoppedCleanly: boolean;
  /**
   * Whether the hash trees are ready, so that this replica can be compared with others. False
   * while they are rebuilt after a crash.
   */
  readonly treesReady: boolean;
  /** The digest of all records, 8 bytes; empty until the trees are ready. */
  readonly digest: Uint8Array;
  /** Tombstones included. These three mean nothing until the trees are ready. */
  readonly records: number;
  readonly tombstones: number;
  readonly expiring: number;
  /** Keys with damaged records, for which the replica does not answer. */
  readonly corruptKeys: number;
  /** Keys that have been repaired since the start. */
  readonly mended: number;
  /** How often the scrub has gone through all partitions since the start, with fractions. */
  readonly scrubPasses: number;
  /** Segments of the hash trees that differed from the disk since the start. */
  readonly treesDiffered: number;
}
