import { rename, writeFile, type FileHandle } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { NO_BYTES } from '../../core/bytes.js';
import { compareKeys } from '../../core/scans/key-range.js';
import type { StoreRange } from '../ports/store.js';
import { syncFolder, withFile } from '../sync-folder.js';
import { crc32c, masked } from './crc32c.js';
import { FieldReader, withoutSuffix } from './field-reader.js';
import { FIRST_KEY, LAST_KEY } from './level-parts.js';

// Parses, verifies and patches LevelDB's table files (SSTables), for table checks and repairs.
// LevelDB verifies no CRCs, and memory-maps its tables, so an unreadable sector kills the process.
// This file verifies the CRCs, and uses ordinary reads.
//
// A table is a sequence of blocks, each followed by a trailer with its compression type and CRC
// (see LevelDB's doc/table_format.md). The footer points to two index blocks: the metaindex, which
// locates the Bloom filter, and the index of the data blocks.

const FOOTER_BYTES = 48;
const MAGIC = Buffer.from('57fb808b247547db', 'hex');
export const TRAILER_BYTES = 5;
export const CRC_BYTES = 4;
// The compression types of a block.
export const PLAIN = 0;
export const SNAPPY = 1;
/**
 * An invalid type. LevelDB fails every read of a data block of this type, and ignores such a
 * filter.
 */
const NO_TYPE = 0xff;
/** At best, Snappy encodes 64 bytes in three. */
const MAX_SNAPPY_RATIO = 22;
const READ_BYTES = 1024 * 1024;
const PAGE_BYTES = 4096;

export type Bounds = readonly [first: Uint8Array, last: Uint8Array];

/** The position of a block in the file, including its trailer. */
interface Extent {
  readonly at: number;
  readonly length: number;
}

export interface Block extends Extent {
  /** The metaindex counts as part of the filter. */
  readonly kind: 'data' | 'filter' | 'index' | 'footer';
  /** The inclusive bounds of the keys in a data block. Other blocks have none. */
  readonly bounds?: Bounds;
  /** What is wrong with the block, or undefined if it is intact. */
  readonly problem?: string;
}

/**
 * Returns the damaged blocks of a table. Rejects on file system errors other than unreadable data.
 */
export function badBlocksOf(path: string): Promise<Block[]> {
  return withFile(path, 'r', async (file) => {
    const bad: Block[] = [];
    for await (const [block] of blocksOf(file)) if (block.problem) bad.push(block);
    return bad;
  });
}

/**
 * Calls `visit` for each intact data block that may overlap the range. It passes the keys of all
 * the block's entries, including overwritten ones and deletion markers, each with LevelDB's 8-byte
 * suffix.
 */
export function visitBlocks(
  path: string,
  range: StoreRange,
  visit: (keys: Buffer[], block: Block) => unknown,
): Promise<void> {
  const isWanted = ({ bounds }: Block) =>
    bounds !== undefined &&
    compareKeys(bounds[0], range.lt) < 0 &&
    compareKeys(bounds[1], range.gte) >= 0;
  return withFile(path, 'r', async (file) => {
    for await (const [block, bytes] of blocksOf(file, isWanted)) {
      if (bytes === undefined) continue;
      const keys = entriesIn(bytes).map(([key]) => key);
      await visit(keys, block);
    }
  });
}

/**
 * Overwrites bad blocks, which must not include the index or the footer. With `unreadable`, they
 * stay bad and LevelDB fails to read them. With `empty`, they become valid blocks without entries.
 */
export function replaceBadBlocks(
  path: string,
  bad: readonly Block[],
  by: 'unreadable' | 'empty',
): Promise<void> {
  const patches = bad.map(({ kind, at, length }): Patch => {
    if (by === 'unreadable') return { at: at + length - TRAILER_BYTES, bytes: Buffer.of(NO_TYPE) };
    // A data block of zeros has no entries. A filter of zeros would reject every key, so filters
    // get the invalid type instead.
    const bytes = Buffer.alloc(length, kind === 'data' ? 0 : NO_TYPE);
    bytes.writeUInt32LE(checksumOf(bytes), length - CRC_BYTES);
    return { at, bytes };
  });
  return patchTable(path, patches);
}

export interface Patch {
  readonly at: number;
  readonly bytes: Buffer;
}

/** Replaces a table with a patched copy. Writing a copy also moves the data off any bad sector. */
export async function patchTable(path: string, patches: readonly Patch[]): Promise<void> {
  // If a crash leaves a file with this name behind, LevelDB deletes it.
  const copy = join(dirname(path), '000000.dbtmp');
  await withFile(path, 'r', (file) => writeFile(copy, pagesOf(file)));
  await withFile(copy, 'r+', async (file) => {
    for (const { at, bytes } of patches) await file.write(bytes, 0, bytes.length, at);
    await file.sync();
  });
  await rename(copy, path);
  await syncFolder(dirname(path));
}

/**
 * Prepares a table for LevelDB's repair, which needs intact blocks and at least one key. Bad blocks
 * are emptied, and a table without readable keys is renamed so that LevelDB ignores it.
 */
export async function salvageTable(path: string): Promise<void> {
  const bad = await badBlocksOf(path);
  let keys = 0;
  await visitBlocks(path, { gte: FIRST_KEY, lt: LAST_KEY }, (some) => (keys += some.length));
  if (keys === 0) await rename(path, `${path}.damaged`);
  else if (bad.length > 0) await replaceBadBlocks(path, bad, 'empty');
}

function checksumOf(block: Buffer): number {
  return masked(crc32c(block, 0, block.length - CRC_BYTES));
}

/**
 * A block, and its bytes if it is intact. The bytes are valid only until the next block is read.
 */
type Checked = [block: Block, bytes?: Buffer];

/**
 * Verifies and yields the wanted blocks. A damaged index or footer is yielded instead of its
 * blocks.
 */
async function* blocksOf(
  file: FileHandle,
  isWanted: (block: Block) => boolean = () => true,
): AsyncGenerator<Checked, void, undefined> {
  const footerAt = (await file.stat()).size - FOOTER_BYTES;
  const lists =
    footerAt < 0 ? undefined : listsIn(await read(file, footerAt, FOOTER_BYTES), footerAt);
  if (lists === undefined) {
    yield [
      { kind: 'footer', at: footerAt, length: FOOTER_BYTES, problem: 'its footer is damaged' },
    ];
    return;
  }
  for (const list of lists) {
    const [block, bytes] = checked(list, await read(file, list.at, list.length));
    if (bytes === undefined) yield [block];
    else yield* checkAll(file, blocksIn(list.kind, bytes).filter(isWanted));
  }
}

/**
 * Verifies and yields the given blocks, which must be in file order. Adjacent blocks share one
 * read.
 */
export async function* checkAll(
  file: FileHandle,
  blocks: readonly Block[],
): AsyncGenerator<Checked, void, undefined> {
  const last = blocks.at(-1);
  const end = last === undefined ? 0 : last.at + last.length;
  let space = Buffer.alloc(0);
  let held: Extent = { at: 0, length: 0 };
  let chunk: Buffer | undefined;
  for (const block of blocks) {
    const { at, length } = block;
    if (at + length > held.at + held.length) {
      held = { at, length: Math.max(length, Math.min(READ_BYTES, end - at)) };
      if (space.length < held.length) space = Buffer.allocUnsafe(held.length);
      chunk = await read(file, at, held.length, space);
    }
    const bytes = chunk?.subarray(at - held.at, at - held.at + length);
    yield checked(block, bytes ?? (await read(file, at, length)));
  }
}

function checked(block: Block, bytes: Buffer | undefined): Checked {
  if (bytes && checksumOf(bytes) === bytes.readUInt32LE(bytes.length - CRC_BYTES))
    return [block, bytes];
  const what = bytes === undefined ? 'cannot be read' : 'fails its checksum';
  return [{ ...block, problem: `its block at byte ${block.at} ${what}` }];
}

/**
 * Returns the metaindex and the index, which directly precede the footer, or undefined if the
 * footer is invalid.
 */
export function listsIn(footer: Buffer | undefined, footerAt: number): Block[] | undefined {
  if (!footer?.subarray(-MAGIC.length).equals(MAGIC)) return undefined;
  const reader = new FieldReader(footer);
  const filters: Block = { kind: 'filter', ...extentAt(reader) };
  const index: Block = { kind: 'index', ...extentAt(reader) };
  const fits = filters.at + filters.length === index.at && index.at + index.length === footerAt;
  return fits ? [filters, index] : undefined;
}

function extentAt(reader: FieldReader): Extent {
  return { at: reader.varint(), length: reader.varint() + TRAILER_BYTES };
}

/**
 * Returns the blocks that an index block lists. The index key of a data block lies between its last
 * entry and the first entry of the next block, so consecutive index keys give its bounds.
 */
export function blocksIn(list: Block['kind'], bytes: Buffer): Block[] {
  if (bytes[bytes.length - TRAILER_BYTES] === NO_TYPE) return [];
  let before: Uint8Array = NO_BYTES;
  return entriesIn(bytes).map(([key, value]) => {
    const extent = extentAt(new FieldReader(value));
    if (list === 'filter') return { kind: 'filter', ...extent };
    const bounds = [before, withoutSuffix(key)] as const;
    before = bounds[1];
    return { kind: 'data', ...extent, bounds };
  });
}

/**
 * Returns the entries of a block, or throws a RangeError if it is malformed. A block holds its
 * entries, then the 4-byte offset of each restart point (an entry that stores its full key), then
 * the number of restart points.
 */
export function entriesIn(block: Buffer): [key: Buffer, value: Buffer][] {
  const type = block[block.length - TRAILER_BYTES];
  const stored = block.subarray(0, -TRAILER_BYTES);
  const { plain, isWhole } =
    type === SNAPPY ? uncompress(stored) : { plain: stored, isWhole: type === PLAIN };
  if (!isWhole) throw new RangeError('a block cannot be uncompressed');
  const restarts = plain.readUInt32LE(plain.length - 4);
  if (restarts === 0 && plain.every((byte) => byte === 0)) return [];
  const end = plain.length - 4 * (restarts + 1);
  const entries = [...parseEntries(plain.subarray(0, end), 0)];
  const starts = new Set([0, ...entries.map(({ at }) => at)]);
  for (let i = 0; i < restarts; i++)
    if (!starts.has(plain.readUInt32LE(end + 4 * i)))
      throw new RangeError('a restart point of a block is not at an entry');
  return entries.map(({ key, value }) => [key, value]);
}

/**
 * Parses entries, starting at a restart point. Between restart points, each key omits the prefix
 * that it shares with the previous key. Throws a RangeError at a malformed entry.
 */
export function* parseEntries(
  plain: Buffer,
  start: number,
): Generator<{ key: Buffer; value: Buffer; at: number }> {
  const reader = new FieldReader(plain);
  reader.at = start;
  for (let key = Buffer.alloc(0); !reader.isAtEnd;) {
    const { at } = reader;
    const [shared, keyBytes, valueBytes] = [reader.varint(), reader.varint(), reader.varint()];
    if (
      shared > key.length ||
      shared + keyBytes === 0 ||
      reader.at + keyBytes + valueBytes > plain.length
    )
      throw new RangeError('an entry of a block is malformed');
    key = Buffer.concat([key.subarray(0, shared), reader.bytes(keyBytes)]);
    yield { key, value: reader.bytes(valueBytes), at };
  }
}

/**
 * Decompresses Snappy data, which consists of literals and copies of earlier output (see Snappy's
 * format_description.txt). If the data is malformed, this returns as much as it could decode.
 */
export function uncompress(data: Buffer): { plain: Buffer; isWhole: boolean } {
  const reader = new FieldReader(data);
  let plain = Buffer.alloc(0);
  try {
    const length = reader.varint();
    plain = Buffer.alloc(Math.min(length, MAX_SNAPPY_RATIO * data.length));
    let at = 0;
    while (!reader.isAtEnd) {
      const tag = reader.number(1);
      const [kind, size] = [tag & 3, tag >>> 2];
      // Kind 0 is a literal. Kinds 1, 2 and 3 are copies, with a distance of 11, 16 or 32 bits.
      if (kind === 0) {
        const count = 1 + (size < 60 ? size : reader.number(size - 59));
        reader.bytes(count).copy(plain, at);
        at += count;
        continue;
      }
      const back = kind === 1 ? 256 * (size >>> 3) + reader.number(1) : reader.number(2 * kind - 2);
      const end = at + (kind === 1 ? 4 + (size & 7) : 1 + size);
      if (back === 0 || back > at) return { plain, isWhole: false };
      for (; at < end; at++) plain[at] = plain[at - back] as number;
    }
    return { plain, isWhole: at === length && reader.at === data.length };
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
    return { plain, isWhole: false };
  }
}

/** Yields the whole file page by page, with zeros in place of unreadable pages. */
async function* pagesOf(file: FileHandle): AsyncGenerator<Buffer, void, undefined> {
  const { size } = await file.stat();
  for (let at = 0; at < size; at += PAGE_BYTES) {
    const length = Math.min(PAGE_BYTES, size - at);
    yield (await read(file, at, length)) ?? Buffer.alloc(length);
  }
}

/** The error codes with which disks and file systems report lost data. */
const UNREADABLE = new Set(['EIO', 'EBADMSG', 'EUCLEAN', 'ENODATA']);

/**
 * Reads `length` bytes, or returns undefined if they are unreadable or past the end of the file.
 */
export async function read(
  file: FileHandle,
  at: number,
  length: number,
  into = Buffer.allocUnsafe(length),
): Promise<Buffer | undefined> {
  try {
    for (let done = 0; done < length;) {
      const { bytesRead } = await file.read(into, done, length - done, at + done);
      if (bytesRead === 0) return undefined;
      done += bytesRead;
    }
    return into.subarray(0, length);
  } catch (error) {
    if (UNREADABLE.has((error as NodeJS.ErrnoException).code ?? '')) return undefined;
    throw error;
  }
}
