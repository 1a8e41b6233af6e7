/** What a node knows of the size of its records before it reads them. All sizes are in bytes. */
export interface RecordSizes {
  /** The largest record that the node has seen, with its key. */
  readonly largest: number;
  /** The size of the key's record. 0 if that is not known, or at most `SMALL_BYTES`. */
  sizeOf(key: Uint8Array): number;
}

/** For parts that are made without a replica, as in tests. */
export const NO_SIZES: RecordSizes = { largest: 0, sizeOf: () => 0 };
