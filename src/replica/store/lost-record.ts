import { compareRecords, HEADER_BYTES, isIntact } from '../../core/records/record.js';

// The placeholder that replaces a record which a corrupt LevelDB block may have held (see
// lost-entries.ts). A placeholder fails the record checksum, so every release treats it as a
// corrupt record and repairs it. It wraps the key's surviving records, which may be stale but may
// also be the only copies:
//
//   25 zeros | length (4) | a record from the corrupt block, or nothing | older entry, or nothing
//
// The length is that of the record that follows it. The older entry is what the key has in lower
// LevelDB tables: a record, or another placeholder.

/** Zeros in place of a record's header, so that the record checksum fails. */
const PLACEHOLDER_PREFIX = Buffer.alloc(HEADER_BYTES);
const RECORD_OFFSET = PLACEHOLDER_PREFIX.length + 4;

/** Encodes a placeholder without the older entry, which the store appends. */
export function encodePlaceholder(record: Uint8Array | undefined): Uint8Array {
  const prefixAndLength = Buffer.alloc(RECORD_OFFSET);
  prefixAndLength.writeUInt32BE(record?.length ?? 0, PLACEHOLDER_PREFIX.length);
  return record ? Buffer.concat([prefixAndLength, record]) : prefixAndLength;
}

export function isPlaceholder(stored: Uint8Array): boolean {
  return (
    stored.length >= RECORD_OFFSET &&
    PLACEHOLDER_PREFIX.equals(stored.subarray(0, PLACEHOLDER_PREFIX.length))
  );
}

/**
 * Returns the newest intact record among these entries of a key, including records in placeholders.
 */
export function findSurvivor(
  keyHash: number,
  entries: readonly Uint8Array[],
): Uint8Array | undefined {
  const intact = entries.flatMap(unwrap).filter((record) => isIntact(keyHash, record));
  return intact.sort(compareRecords).at(-1);
}

/**
 * Returns the records in a stored value: one for each nested placeholder, and then the remainder.
 * Any of them may be empty or corrupt.
 */
function unwrap(stored: Uint8Array): Uint8Array[] {
  const records: Uint8Array[] = [];
  let rest = Buffer.from(stored.buffer, stored.byteOffset, stored.length);
  while (isPlaceholder(rest)) {
    const end = RECORD_OFFSET + rest.readUInt32BE(PLACEHOLDER_PREFIX.length);
    records.push(rest.subarray(RECORD_OFFSET, end));
    rest = rest.subarray(end);
  }
  return [...records, rest];
}
