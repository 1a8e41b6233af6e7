import type { FileHandle } from 'node:fs/promises';
import { compareKeys } from '../../core/scans/key-range.js';
import type { EntryCheck, EntryRun, StoreEntry } from '../ports/store.js';
import { withFile } from '../sync-folder.js';
import { wrongBytes } from './crc32c.js';
import { withoutSuffix } from './field-reader.js';
import * as table from './level-table.js';
import type { Block, Bounds, Patch } from './level-table.js';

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
const TYPES = [table.PLAIN, table.SNAPPY];

/**
 * Corrects the footer, the index and the data blocks of a table, where each has one wrong byte.
 * Returns whether it changed the table. A corrected Bloom filter could not be confirmed, so bad
 * filters are left to table-repair.ts, which drops them without losing data.
 */
export async function correctTable(path: string, isPlausible: EntryCheck): Promise<boolean> {
  const patches: Patch[] = [];
  for (const bad of await table.badBlocksOf(path)) {
    const bytes = await withFile(path, 'r', (file) => correctBlock(file, bad, isPlausible));
    if (bytes !== undefined) patches.push({ at: bad.at, bytes });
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
  { kind, at, length, bounds }: Block,
  isPlausible: EntryCheck,
): Promise<Buffer | undefined> {
  const bytes = kind === 'filter' || at < 0 ? undefined : await table.read(file, at, length);
  if (bytes === undefined) return undefined;
  if (kind === 'footer') return correctFooter(file, at, bytes);
  for (const candidate of correctionsOf(bytes)) {
    try {
      // Only data blocks have key bounds. Any other block here is the index.
      const isConfirmed = bounds
        ? isOrdered(candidate, bounds) && entriesOf(candidate).every(isPlausible)
        : await isIndexOf(file, candidate);
      if (isConfirmed) return candidate;
    } catch (error) {
      // The candidate is malformed.
      if (!(error instanceof RangeError)) throw error;
    }
  }
  return undefined;
}

/**
 * Yields the blocks that pass the checksum and differ from `bytes` in at most one byte and the
 * type.
 */
function* correctionsOf(bytes: Buffer): Generator<Buffer> {
  const crcAt = bytes.length - table.CRC_BYTES;
  for (const type of TYPES) {
    bytes[bytes.length - table.TRAILER_BYTES] = type;
    for (const [at, bits] of wrongBytes(bytes.subarray(0, crcAt), bytes.readUInt32LE(crcAt)))
      yield withFlipped(bytes, at, bits);
  }
}

/**
 * Tries every single-byte change of a footer. A footer has no checksum, so a candidate is accepted
 * if the two blocks that it points to pass theirs.
 */
async function correctFooter(
  file: FileHandle,
  footerAt: number,
  footer: Buffer,
): Promise<Buffer | undefined> {
  for (let at = 0; at < footer.length; at++) {
    for (let bits = 1; bits <= 0xff; bits++) {
      const candidate = withFlipped(footer, at, bits);
      const lists = table.listsIn(candidate, footerAt);
      if (lists === undefined) continue;
      let soundLists = 0;
      for await (const [, bytes] of table.checkAll(file, lists)) if (bytes) soundLists += 1;
      if (soundLists === lists.length) return candidate;
    }
  }
  return undefined;
}

/** Checks that the index lists contiguous, intact blocks whose keys lie within their bounds. */
async function isIndexOf(file: FileHandle, index: Buffer): Promise<boolean> {
  const blocks = table.blocksIn('index', index);
  let end = 0;
  for (const { at, length } of blocks) {
    if (at !== end) return false;
    end += length;
  }
  if (end === 0 || end > (await file.stat()).size) return false;
  for await (const [{ bounds }, bytes] of table.checkAll(file, blocks))
    if (!bytes || !bounds || !isOrdered(bytes, bounds)) return false;
  return true;
}

function isOrdered(block: Buffer, [first, last]: Bounds): boolean {
  const keys = [...entriesOf(block).map(([key]) => key), last];
  return keys.every((key, i) => compareKeys(keys[i - 1] ?? first, key) <= 0);
}

function entriesOf(block: Buffer): StoreEntry[] {
  return table.entriesIn(block).map(([key, value]) => [withoutSuffix(key), value]);
}

function withFlipped(bytes: Buffer, at: number, bits: number): Buffer {
  const copy = Buffer.from(bytes);
  copy[at] = bytes.readUInt8(at) ^ bits;
  return copy;
}

/**
 * Parses runs of adjacent entries from a data block that cannot be corrected. Damage makes the
 * parser lose its position, so parsing restarts at every offset that may be a restart point. Much
 * of the result is garbage, and the caller must check each entry.
 */
export async function readRuns(path: string, bad: Block): Promise<EntryRun[]> {
  const bytes = await withFile(path, 'r', (file) => table.read(file, bad.at, bad.length));
  if (bytes === undefined) return [];
  const stored = bytes.subarray(0, -table.TRAILER_BYTES);
  // The block may or may not be compressed, so try both. Its last words list the restart points.
  return [stored, table.uncompress(stored).plain].flatMap((plain) => {
    const starts = new Set([0]);
    for (let i = 1; i <= MAX_RESTARTS + 1 && 4 * i <= plain.length; i++)
      starts.add(plain.readUInt32LE(plain.length - 4 * i));
    return Array.from(starts, (start) => readRun(plain, start));
  });
}

function readRun(plain: Buffer, start: number): EntryRun {
  const entries: StoreEntry[] = [];
  try {
    for (const { key, value, at } of table.parseEntries(plain, start)) {
      if (at >= BLOCK_BYTES) break;
      entries.push([withoutSuffix(key), value]);
    }
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
  }
  return { startsBlock: start === 0, entries };
}
