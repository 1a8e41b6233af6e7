import { compareRecords, HEADER_BYTES, isIntact } from '../../core/records/record.js';

// A record that a bad block may have held is replaced by a placeholder. The placeholder fails the
// checksum of a record, so every release takes it for a damaged one. It wraps the records of the key
// that have survived, because they may be stale, but may also be the only copies:
//
//   25 zeros | length (4) | a record from the bad block, or nothing | the entry below, or nothing
//
// The entry below is a record, or another placeholder.

const MARK = Buffer.alloc(HEADER_BYTES);
const RECORD_AT = MARK.length + 4;

/** A placeholder without the entry below, which the store appends. */
export function encodePlaceholder(record: Uint8Array | undefined): Uint8Array {
  const head = Buffer.alloc(RECORD_AT);
  head.writeUInt32BE(record?.length ?? 0, MARK.length);
  return record ? Buffer.concat([head, record]) : head;
}

export function isPlaceholder(stored: Uint8Array): boolean {
  return stored.length >= RECORD_AT && MARK.equals(stored.subarray(0, MARK.length));
}

/** The newest record that passes its checksum among these entries of a key, and inside them. */
export function findSurvivor(
  keyHash: number,
  entries: readonly Uint8Array[],
): Uint8Array | undefined {
  const intact = entries.flatMap(unwrap).filter((record) => isIntact(keyHash, record));
  return intact.sort(compareRecords).at(-1);
}

function unwrap(stored: Uint8Array): Uint8Array[] {
  const records: Uint8Array[] = [];
  let rest = Buffer.from(stored.buffer, stored.byteOffset, stored.length);
  while (isPlaceholder(rest)) {
    const end = RECORD_AT + rest.readUInt32BE(MARK.length);
    records.push(rest.subarray(RECORD_AT, end));
    rest = rest.subarray(end);
  }
  return [...records, rest];
}
