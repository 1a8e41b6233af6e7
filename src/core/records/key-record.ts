/**
 * A key with its encoded record, or with only the record's extended header. One page of a scan
 * holds thousands of these.
 *
 * This is a class for the sake of V8's garbage collector. When most object literals from one place
 * in the code survive a collection, V8 allocates all later ones directly in the old generation.
 * Each of them would then keep its bytes in memory for much longer.
 */
export class KeyRecord {
  constructor(
    readonly key: Uint8Array,
    readonly record: Uint8Array,
  ) {}
}
