import type { FileHandle } from 'node:fs/promises';
import { compareKeys } from '../../core/scans/key-range.js';
import type { EntryCheck, EntryRun, StoreEntry } from '../ports/store.js';
import { withFile } from '../sync-folder.js';
import { wrongBytes } from './crc32c.js';
import { withoutSuffix } from './field-reader.js';
import * as table from './level-table.js';
import type { Block, Bounds, Patch } from './level-table.js';

// Recovers what it can from blocks that fail their checksums. A CRC locates a single wrong byte, so
// such a block is corrected. Wider damage can look like one wrong byte by chance, so a correction
// counts only if the contents of the block confirm it.

/** LevelDB ends a block once it has this size, so every entry starts below this offset. */
const BLOCK_BYTES = 4096;
/** Every sixteenth entry is a restart point, and an entry takes at least four bytes. */
const MAX_RESTARTS = BLOCK_BYTES / (16 * 4);
/** Both are tried, because the type of a bad block may be damaged, or overwritten by a mending. */
const TYPES = [table.PLAIN, table.SNAPPY];

/**
 * Corrects the footer, the index and the data blocks of a table, where each has one wrong byte.
 * Returns whether it has changed the table. Nothing confirms a Bloom filter, so that is left to the
 * mending, which drops it without loss.
 */
export async function correctTable(path: string, isPlausible: EntryCheck): Promise<boolean> {
  const patches: Patch[] = [];
  for (const bad of await table.badBlocksOf(path)) {
    const bytes = await withFile(path, 'r', (file) => correctBlock(file, bad, isPlausible));
    if (bytes !== undefined) patches.push({ at: bad.at, bytes });
  }
  if (patches.length === 0) return false;
  await table.patchTable(path, patches);
  // A corrected footer or index can lead to further bad blocks.
  await correctTable(path, isPlausible);
  return true;
}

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

/** The blocks that pass the checksum, and differ from `bytes` in at most one byte and the type. */
function* correctionsOf(bytes: Buffer): Generator<Buffer> {
  const crcAt = bytes.length - table.CRC_BYTES;
  for (const type of TYPES) {
    bytes[bytes.length - table.TRAILER_BYTES] = type;
    for (const [at, bits] of wrongBytes(bytes.subarray(0, crcAt), bytes.readUInt32LE(crcAt)))
      yield withFlipped(bytes, at, bits);
  }
}

/** A footer has no checksum. It is right if the two blocks that it points to pass theirs. */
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

/** Whether the index names a gapless row of sound blocks, each with keys between its bounds. */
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
 * Parses a data block that cannot be corrected. Damage derails the parser, so it starts again at every
 * offset that may be a restart point. Much of the result is garbage: the caller must check each entry.
 */
export async function readRuns(path: string, bad: Block): Promise<EntryRun[]> {
  const bytes = await withFile(path, 'r', (file) => table.read(file, bad.at, bad.length));
  if (bytes === undefined) return [];
  const stored = bytes.subarray(0, -table.TRAILER_BYTES);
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
