/** What a node knows of the size of records before it reads them. All sizes are in bytes. */
export interface RecordSizes {
  /** The largest record that the node has seen, with its key. */
  readonly largest: number;
  /** What a read of the key will hold. It may be 0 for a record of up to `SMALL_BYTES`. */
  of(key: Uint8Array): number;
  /** Reports the size of a record that was read, here or by another node; 0 if there was none. */
  saw(bytes: number): void;
}

/** For parts that are made without a replica, as in tests. */
export const NO_SIZES: RecordSizes = { largest: 0, of: () => 0, saw() {} };

/** Keys that are read at once have about this many bytes of records. */
export const READ_AT_ONCE_BYTES = 2 * 1024 * 1024;

/** Where the items end that may be read at once, from `start` on. At least one, if there is any. */
export function endOfRead(
  items: readonly { readonly key: Uint8Array }[],
  start: number,
  most: number,
  sizes: RecordSizes,
): number {
  const last = Math.min(start + most, items.length);
  if ((last - start) * sizes.largest <= READ_AT_ONCE_BYTES) return last;
  let end = start;
  for (let bytes = 0; end < last && bytes < READ_AT_ONCE_BYTES; end++) {
    bytes += sizes.of((items[end] as { key: Uint8Array }).key);
  }
  return end;
}
