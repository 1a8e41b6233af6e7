import type { FileHandle } from 'node:fs/promises';
import { compareKeys } from '../../../core/scans/key-range.js';
import type { EntryCheck, EntryRun, StoreEntry } from '../../ports/store.js';
import { withFile } from '../../sync-folder.js';
import { findSingleByteErrors } from '../files/crc32c.js';
import { stripKeySuffix } from '../files/field-reader.js';
import * as table from '../files/level-table.js';
import type { TableBlock, KeyBounds, TablePatch } from '../files/level-table.js';

// Recovers data from blocks of a LevelDB table (SSTable) that fail their checksums. It runs while a
// damaged store is closed.
//
// - `correctTable` fixes blocks that have a single wrong byte, which the CRC can locate. Wider
//   damage can look like one wrong byte by chance, so a correction is accepted only if the block's
//   contents confirm it.
// - `readEntryRuns` parses whatever it can from a block that cannot be corrected.

/** LevelDB ends a block once it has this size, so every entry starts below this offset. */
const BLOCK_BYTES = 4096;
/**
 * A restart point is an entry that stores its full key, so that parsing can start there. Every
 * sixteenth entry is one, and an entry takes at least four bytes.
 */
const MAX_RESTARTS = BLOCK_BYTES / (16 * 4);
/**
 * Both compression types are tried, because a bad block's type byte may be damaged, or may have
 * been overwritten by table-repair.ts.
 */
const COMPRESSION_TYPES = [table.UNCOMPRESSED, table.SNAPPY];

/**
 * Corrects the footer, the index and the data blocks of a table, where each has one wrong byte.
 * `isPlausible` is the replica's check that a corrected entry looks valid. Returns whether the
 * table changed. A corrected Bloom filter could not be confirmed, so bad filters are left to
 * table-repair.ts, which drops them without losing data.
 */
export async function correctTable(path: string, isPlausible: EntryCheck): Promise<boolean> {
  const patches: TablePatch[] = [];
  for (const bad of await table.findBadBlocks(path)) {
    const bytes = await withFile(path, 'r', (file) => correctBlock(file, bad, isPlausible));
    if (bytes !== undefined) patches.push({ offset: bad.offset, bytes });
  }
  if (patches.length === 0) return false;
  await table.patchTable(path, patches);
  // A corrected footer or index can reveal further bad blocks.
  await correctTable(path, isPlausible);
  return true;
}

/** Returns the corrected bytes of a bad block, or undefined if no correction can be confirmed. */
async function correctBlock(
  file: FileHandle,
  { kind, offset, length, bounds }: TableBlock,
  isPlausible: EntryCheck,
): Promise<Buffer | undefined> {
  // The offset is negative if the file is too short to have a footer.
  const bytes =
    kind === 'filter' || offset < 0 ? undefined : await table.tryRead(file, offset, length);
  if (bytes === undefined) return undefined;
  if (kind === 'footer') return correctFooter(file, offset, bytes);
  for (const candidate of generateCorrections(bytes)) {
    try {
      // Only data blocks have key bounds. Any other block here is the index.
      const hasValidContents = bounds
        ? hasOrderedKeys(candidate, bounds) && parseStoreEntries(candidate).every(isPlausible)
        : await isValidIndex(file, candidate);
      if (hasValidContents) return candidate;
    } catch (error) {
      // The candidate is malformed.
      if (!(error instanceof RangeError)) throw error;
    }
  }
  return undefined;
}

/**
 * Yields every version of the block that passes its checksum after setting its compression type and
 * changing at most one other byte. Overwrites the type byte in `bytes`.
 */
function* generateCorrections(bytes: Buffer): Generator<Buffer> {
  const crcOffset = bytes.length - table.CRC_BYTES;
  for (const type of COMPRESSION_TYPES) {
    bytes[bytes.length - table.TRAILER_BYTES] = type;
    for (const [offset, bits] of findSingleByteErrors(
      bytes.subarray(0, crcOffset),
      bytes.readUInt32LE(crcOffset),
    ))
      yield flipBits(bytes, offset, bits);
  }
}

/**
 * Tries every single-byte change of a footer. A footer has no checksum, so a candidate is accepted
 * if the two blocks that it points to pass theirs.
 */
async function correctFooter(
  file: FileHandle,
  footerOffset: number,
  footer: Buffer,
): Promise<Buffer | undefined> {
  for (let offset = 0; offset < footer.length; offset++) {
    for (let bits = 1; bits <= 0xff; bits++) {
      const candidate = flipBits(footer, offset, bits);
      const indexes = table.parseFooter(candidate, footerOffset);
      if (indexes === undefined) continue;
      let intactIndexes = 0;
      for await (const [, bytes] of table.verifyBlocks(file, indexes))
        if (bytes) intactIndexes += 1;
      if (intactIndexes === indexes.length) return candidate;
    }
  }
  return undefined;
}

/** Checks that the index lists contiguous, intact blocks whose keys lie within their bounds. */
async function isValidIndex(file: FileHandle, index: Buffer): Promise<boolean> {
  const blocks = table.parseIndexBlock('index', index);
  let end = 0;
  for (const { offset, length } of blocks) {
    if (offset !== end) return false;
    end += length;
  }
  if (end === 0 || end > (await file.stat()).size) return false;
  for await (const [{ bounds }, bytes] of table.verifyBlocks(file, blocks))
    if (!bytes || !bounds || !hasOrderedKeys(bytes, bounds)) return false;
  return true;
}

/** Whether the block's keys are in ascending order, and lie between `first` and `last`. */
function hasOrderedKeys(block: Buffer, [first, last]: KeyBounds): boolean {
  const keys = [...parseStoreEntries(block).map(([key]) => key), last];
  return keys.every((key, i) => compareKeys(keys[i - 1] ?? first, key) <= 0);
}

function parseStoreEntries(block: Buffer): StoreEntry[] {
  return table.parseBlock(block).map(([key, value]) => [stripKeySuffix(key), value]);
}

function flipBits(bytes: Buffer, offset: number, bits: number): Buffer {
  const copy = Buffer.from(bytes);
  copy[offset] = bytes.readUInt8(offset) ^ bits;
  return copy;
}

/**
 * Parses runs of adjacent entries from a data block that cannot be corrected. Damage makes the
 * parser lose its position, so parsing restarts at every offset that may be a restart point. Much
 * of the result is garbage, and the caller must check each entry.
 */
export async function readEntryRuns(path: string, bad: TableBlock): Promise<EntryRun[]> {
  const bytes = await withFile(path, 'r', (file) => table.tryRead(file, bad.offset, bad.length));
  if (bytes === undefined) return [];
  const stored = bytes.subarray(0, -table.TRAILER_BYTES);
  // The block may or may not be compressed, so try both. A block ends with the 4-byte offsets of
  // its restart points and their count. The count may be damaged, so every word that could be such
  // an offset is tried.
  return [stored, table.uncompress(stored).plain].flatMap((plain) => {
    const starts = new Set([0]);
    // The last word is the count, so there is one more word than restart points.
    for (let i = 1; i <= MAX_RESTARTS + 1 && 4 * i <= plain.length; i++)
      starts.add(plain.readUInt32LE(plain.length - 4 * i));
    return Array.from(starts, (start) => parseEntryRun(plain, start));
  });
}

function parseEntryRun(plain: Buffer, start: number): EntryRun {
  const entries: StoreEntry[] = [];
  try {
    for (const { key, value, offset } of table.parseEntries(plain, start)) {
      if (offset >= BLOCK_BYTES) break;
      entries.push([stripKeySuffix(key), value]);
    }
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
  }
  return { startsBlock: start === 0, entries };
}
