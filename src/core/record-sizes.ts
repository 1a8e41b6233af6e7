/**
 * What a node knows about the sizes of its records before it reads them, so that it can budget
 * memory for a read in advance. All sizes are in bytes.
 */
export interface RecordSizes {
  /** The size of the largest record that the node has seen, including its key. */
  readonly maxEntryBytes: number;
  /**
   * Returns the size of the key's record, or 0 if it is unknown or at most `SMALL_BYTES` (1 KiB).
   */
  sizeOf(key: Uint8Array): number;
}
