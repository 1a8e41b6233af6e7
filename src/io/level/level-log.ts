import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { crc32c, masked, wrongBytes } from './crc32c.js';
import { hasLostLog } from './level-damage.js';
import { logsAmong } from './level-files.js';

/**
 * The format of LevelDB's log (doc/log_format.md). The log has blocks of 32 KiB, which contain
 * records. Each record has a header and data; the header has a masked CRC32C of type and data, the
 * length, and the type. No record crosses the end of a block: a longer batch is split into a first,
 * middle and last record. If the rest of a block is too short for a header, it is not used.
 */
const BLOCK_BYTES = 32_768;
const HEADER_BYTES = 7;
const TYPE_AT = 6;
const FULL = 1;
const FIRST = 2;
const MIDDLE = 3;
const LAST = 4;
/** A disk writes a sector whole or not at all. */
const SECTOR_BYTES = 512;

/**
 * - `intact`: every record is as it was written.
 * - `torn`: the last batch is incomplete, and all others are intact. This happens when the
 *   process or the machine dies during a write. That write was never acknowledged.
 * - `damaged`: data that had been written is missing or changed. LevelDB skips such records and
 *   reports no error.
 */
export type LogCondition = 'intact' | 'torn' | 'damaged';

/** A batch of a log: its data in pieces, and the offset at which it ends. */
export interface LogBatch {
  readonly pieces: readonly Uint8Array[];
  readonly end: number;
}

/**
 * Reads a log as LevelDB's recovery would, with all checksums. Yields the batches up to the first
 * that is incomplete or changed, and returns the condition of the log. It does no I/O.
 */
export function* readLog(log: Uint8Array): Generator<LogBatch, LogCondition, undefined> {
  let pieces: Uint8Array[] = [];
  for (let at = 0; at < log.length;) {
    if (endOfBlock(at) - at < HEADER_BYTES) {
      at = endOfBlock(at);
      continue;
    }
    const end = endOfIntactRecord(log, at);
    if (end === undefined) return isUnfinished(log, at) ? 'torn' : 'damaged';
    const type = log[at + TYPE_AT];
    // A middle or last piece without a first one, or a new batch inside another one. Whatever was
    // between them is lost.
    if ((type === MIDDLE || type === LAST) !== pieces.length > 0) return 'damaged';
    pieces.push(log.subarray(at + HEADER_BYTES, end));
    if (type === FULL || type === LAST) {
      yield { pieces, end };
      pieces = [];
    }
    at = end;
  }
  return pieces.length > 0 ? 'torn' : 'intact';
}

export function inspectLog(log: Uint8Array): LogCondition {
  for (const batches = readLog(log); ;) {
    const { done, value } = batches.next();
    if (done) return value;
  }
}

function endOfBlock(at: number): number {
  return at - (at % BLOCK_BYTES) + BLOCK_BYTES;
}

/** The end of the record at offset `at`; undefined if the record is incomplete or changed. */
function endOfIntactRecord(log: Uint8Array, at: number): number | undefined {
  if (at + HEADER_BYTES > log.length) return undefined;
  const end = at + HEADER_BYTES + lengthAt(log, at);
  if (end > log.length || end > endOfBlock(at)) return undefined;
  const type = log[at + TYPE_AT] as number;
  return type >= FULL && type <= LAST && hasValidChecksum(log, at, end) ? end : undefined;
}

function lengthAt(log: Uint8Array, at: number): number {
  return (log[at + 4] as number) | ((log[at + 5] as number) << 8);
}

function checksumAt(log: Uint8Array, at: number): number {
  return new DataView(log.buffer, log.byteOffset).getUint32(at, true);
}

/** Whether the checksum of the record at offset `at` is right if its data ends at `end`. */
function hasValidChecksum(log: Uint8Array, at: number, end: number): boolean {
  return masked(crc32c(log, at + TYPE_AT, end)) === checksumAt(log, at);
}

/**
 * Whether the bad record at offset `at` was never fully written, so that nothing acknowledged is
 * lost. Each batch is synced before the next begins, so only the last one can be.
 *
 * What did not reach the disk is missing from the file, or reads as zeros up to the end of a
 * sector. But a record may have such zeros of its own, and no checksum covers its length. So it is
 * damaged after all if it is intact but for one bit, or with another length.
 */
function isUnfinished(log: Uint8Array, at: number): boolean {
  if (at + HEADER_BYTES > log.length) return true;
  if (hasBatchAfter(log, at) || hasValidChecksum(log, at, log.length)) return false;
  const end = at + HEADER_BYTES + lengthAt(log, at);
  if (end > endOfBlock(at)) return false;
  if (end > log.length) return true;
  const wrong = wrongBytes(log.subarray(at + TYPE_AT, end), checksumAt(log, at));
  return hasUnwrittenPart(log, at, end) && !wrong.some(([, bits]) => (bits & (bits - 1)) === 0);
}

function hasBatchAfter(log: Uint8Array, at: number): boolean {
  for (let next = at + 1; next < log.length;) {
    const end = endOfIntactRecord(log, next);
    if (end !== undefined && (log[next + TYPE_AT] as number) <= FIRST) return true;
    next = end ?? next + 1;
  }
  return false;
}

/** Whether zeros begin before `end`, and go on to the end of a sector or of the file. */
function hasUnwrittenPart(log: Uint8Array, at: number, end: number): boolean {
  for (let sector = at - (at % SECTOR_BYTES); sector < end; sector += SECTOR_BYTES) {
    const sectorEnd = Math.min(sector + SECTOR_BYTES, log.length);
    const rest = log.subarray(Math.min(sectorEnd, end) - 1, sectorEnd);
    if (rest.every((byte) => byte === 0)) return true;
  }
  return false;
}

/**
 * Checks whether the logs in the folder of a closed LevelDB still hold all that was acknowledged.
 * Only the last log that is not empty may be torn, because LevelDB finishes a log before it starts
 * the next. Rejects with the error of the file system.
 */
export async function inspectLogs(folder: string): Promise<'intact' | 'damaged'> {
  const files = await readdir(folder);
  if (hasLostLog(files)) return 'damaged';
  let torn = false;
  for (const { name } of logsAmong(files)) {
    const log = await readFile(join(folder, name));
    if (log.length === 0) continue;
    if (torn) return 'damaged';
    const condition = inspectLog(log);
    if (condition === 'damaged') return 'damaged';
    torn = condition === 'torn';
  }
  return 'intact';
}
