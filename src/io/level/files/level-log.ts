import { crc32c, maskCrc, findSingleByteErrors } from './crc32c.js';

// Parses and verifies LevelDB's write-ahead logs before a store is opened, because LevelDB silently
// skips damaged records. Manifests have the same format.
//
// A log consists of 32 KiB blocks, which contain records (see LevelDB's doc/log_format.md). A
// record's header holds a masked CRC32C of the type and data (4 bytes), the length (2) and the type
// (1). No record crosses the end of a block: a longer batch is split into a first, middle and last
// record. If the rest of a block is too short for a header, it is left unused.

const BLOCK_BYTES = 32_768;
const HEADER_BYTES = 7;
const LENGTH_OFFSET = 4;
const TYPE_OFFSET = 6;
// The record types: a whole batch, or the first, a middle or the last piece of one.
const FULL = 1;
const FIRST = 2;
const MIDDLE = 3;
const LAST = 4;
/** A disk writes a sector either completely or not at all. */
const SECTOR_BYTES = 512;

/**
 * - `intact`: every record is as it was written.
 * - `torn`: the last batch is incomplete, and all others are intact. This happens when the
 *   process or the machine dies during a write. That write was never acknowledged.
 * - `damaged`: data that had been written is missing or changed. LevelDB skips such records and
 *   reports no error.
 */
export type LogCondition = 'intact' | 'torn' | 'damaged';

/** One write batch in a log: the data of its records, and the offset at which it ends. */
export interface LogBatch {
  readonly pieces: readonly Uint8Array[];
  readonly end: number;
}

/**
 * Parses a log as LevelDB's recovery would, verifying all checksums. Yields the batches before the
 * first incomplete or corrupt one, and returns the condition of the log.
 */
export function* parseLog(log: Uint8Array): Generator<LogBatch, LogCondition, undefined> {
  let pieces: Uint8Array[] = [];
  for (let offset = 0; offset < log.length;) {
    if (endOfBlock(offset) - offset < HEADER_BYTES) {
      offset = endOfBlock(offset);
      continue;
    }
    const end = findIntactRecordEnd(log, offset);
    if (end === undefined) return isTornRecord(log, offset) ? 'torn' : 'damaged';
    const type = log[offset + TYPE_OFFSET];
    const continuesBatch = type === MIDDLE || type === LAST;
    const isInsideBatch = pieces.length > 0;
    // Records have been lost if a batch continues without having begun, or begins inside another.
    if (continuesBatch !== isInsideBatch) return 'damaged';
    pieces.push(log.subarray(offset + HEADER_BYTES, end));
    if (type === FULL || type === LAST) {
      yield { pieces, end };
      pieces = [];
    }
    offset = end;
  }
  return pieces.length > 0 ? 'torn' : 'intact';
}

/** Returns the sequence numbers of the first and last entry in a batch of a write-ahead log. */
export function readSequences({ pieces }: LogBatch): { first: number; last: number } {
  // A batch begins with the sequence number of its first entry (8 bytes, of which the low 6 are
  // read), and the number of its entries (4 bytes).
  const start = Buffer.concat(pieces, 12);
  const first = start.readUIntLE(0, 6);
  return { first, last: first + start.readUInt32LE(8) - 1 };
}

function endOfBlock(offset: number): number {
  return offset - (offset % BLOCK_BYTES) + BLOCK_BYTES;
}

/**
 * Returns the end of the record at `offset`, or undefined if the record is incomplete or corrupt.
 */
function findIntactRecordEnd(log: Uint8Array, offset: number): number | undefined {
  if (offset + HEADER_BYTES > log.length) return undefined;
  const end = offset + HEADER_BYTES + lengthAt(log, offset);
  if (end > log.length || end > endOfBlock(offset)) return undefined;
  const type = log[offset + TYPE_OFFSET] as number;
  return type >= FULL && type <= LAST && hasValidChecksum(log, offset, end) ? end : undefined;
}

function lengthAt(log: Uint8Array, offset: number): number {
  return (
    (log[offset + LENGTH_OFFSET] as number) | ((log[offset + LENGTH_OFFSET + 1] as number) << 8)
  );
}

function checksumAt(log: Uint8Array, offset: number): number {
  return new DataView(log.buffer, log.byteOffset).getUint32(offset, true);
}

/** Whether the record at `offset` matches its checksum, assuming that its data ends at `end`. */
function hasValidChecksum(log: Uint8Array, offset: number, end: number): boolean {
  return maskCrc(crc32c(log, offset + TYPE_OFFSET, end)) === checksumAt(log, offset);
}

/**
 * Whether the bad record at `offset` was never fully written, so that no acknowledged write is
 * lost. Otherwise the record was written and then damaged.
 *
 * Bytes that did not reach the disk are missing from the file, or read as zeros up to the end of a
 * sector.
 */
function isTornRecord(log: Uint8Array, offset: number): boolean {
  // The file ends inside the header.
  if (offset + HEADER_BYTES > log.length) return true;
  // Each batch is synced before the next begins, so only the last batch can be torn.
  if (hasBatchAfter(log, offset)) return false;
  // If the checksum matches the rest of the file, the record was fully written. Only its length,
  // which no checksum covers, is damaged.
  if (hasValidChecksum(log, offset, log.length)) return false;
  const end = offset + HEADER_BYTES + lengthAt(log, offset);
  // No record is written across the end of a block, so this length is damaged.
  if (end > endOfBlock(offset)) return false;
  // The file ends inside the data.
  if (end > log.length) return true;
  const byteErrors = findSingleByteErrors(
    log.subarray(offset + TYPE_OFFSET, end),
    checksumAt(log, offset),
  );
  // A complete record may contain zeros too. If one flipped bit explains the wrong checksum, assume
  // damage. Each of the `byteErrors` is a change to one byte that would make the checksum match.
  // `bits & (bits - 1)` is zero if that change is a single bit.
  const hasFlippedBit = byteErrors.some(([, bits]) => (bits & (bits - 1)) === 0);
  return hasUnwrittenPart(log, offset, end) && !hasFlippedBit;
}

/** Whether an intact record that starts a batch (FULL or FIRST) follows `offset`. */
function hasBatchAfter(log: Uint8Array, offset: number): boolean {
  for (let next = offset + 1; next < log.length;) {
    const end = findIntactRecordEnd(log, next);
    if (end !== undefined && (log[next + TYPE_OFFSET] as number) <= FIRST) return true;
    next = end ?? next + 1;
  }
  return false;
}

/**
 * Whether a run of zeros begins before `end` and continues to the end of a sector or of the file.
 */
function hasUnwrittenPart(log: Uint8Array, offset: number, end: number): boolean {
  for (let sector = offset - (offset % SECTOR_BYTES); sector < end; sector += SECTOR_BYTES) {
    const sectorEnd = Math.min(sector + SECTOR_BYTES, log.length);
    // The bytes from the record's last byte in this sector to the end of the sector.
    const rest = log.subarray(Math.min(sectorEnd, end) - 1, sectorEnd);
    if (rest.every((byte) => byte === 0)) return true;
  }
  return false;
}
