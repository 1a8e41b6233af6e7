import { rename, type FileHandle } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { NO_BYTES } from '../../../core/bytes.js';
import { compareKeys } from '../../../core/scans/key-range.js';
import type { StoreRange } from '../../ports/store.js';
import { syncFolder, syncFile, withFile } from '../../sync-folder.js';
import { crc32c, maskCrc } from './crc32c.js';
import { FieldReader, stripKeySuffix } from './field-reader.js';
import { FIRST_KEY, LAST_KEY } from './table-listing.js';

// Parses, verifies and patches LevelDB's table files (SSTables), for table checks and repairs.
// LevelDB itself verifies no CRCs.
//
// A table is a sequence of blocks, each followed by a trailer with its compression type and CRC
// (see LevelDB's doc/table_format.md). `readTableBlocks` reads it from the end:
//
// 1. `parseFooter` locates two index blocks. The metaindex lists the Bloom filter, and the index
//    lists the data blocks.
// 2. `parseIndexBlock` returns the blocks that each of them lists.
// 3. `verifyBlocks` reads those blocks, and checks their CRCs.
// 4. A caller that needs the keys passes an intact block to `parseBlock`.

const FOOTER_BYTES = 48;
export const TABLE_MAGIC = Buffer.from('57fb808b247547db', 'hex');
export const TRAILER_BYTES = 5;
export const CRC_BYTES = 4;
// The compression types of a block.
export const UNCOMPRESSED = 0;
export const SNAPPY = 1;
/**
 * An invalid type. LevelDB fails every read of a data block of this type, and ignores such a
 * filter.
 */
const INVALID_TYPE = 0xff;
/** At best, Snappy encodes 64 bytes in three. */
const MAX_SNAPPY_RATIO = 22;
/** The length of the longest varint that encodes 32 bits. */
const MAX_VARINT_BYTES = 5;
/** How much is read at once when adjacent blocks are verified. */
const READ_BYTES = 1024 * 1024;
/** A table is copied in pages of this size, so that an unreadable sector loses little data. */
const PAGE_BYTES = 4096;

export type KeyBounds = readonly [first: Uint8Array, last: Uint8Array];

/** The position of a block in the file, including its trailer. */
interface Extent {
  readonly offset: number;
  readonly length: number;
}

export interface TableBlock extends Extent {
  /** The metaindex counts as part of the filter. */
  readonly kind: 'data' | 'filter' | 'index' | 'footer';
  /** The inclusive bounds of the keys in a data block. Other blocks have none. */
  readonly bounds?: KeyBounds;
  /** What is wrong with the block, or undefined if it is intact. */
  readonly problem?: string;
}

/**
 * Returns the damaged blocks of a table. Rejects on file system errors other than unreadable data.
 * It waits for `pause` between its reads of data blocks.
 */
export function findBadBlocks(path: string, pause?: () => Promise<unknown>): Promise<TableBlock[]> {
  return withFile(path, 'r', async (file) => {
    const bad: TableBlock[] = [];
    for await (const [block] of readTableBlocks(file, () => true, pause))
      if (block.problem) bad.push(block);
    return bad;
  });
}

/**
 * Returns the bytes that LevelDB keeps in memory for the table: its filter, and its uncompressed
 * index. Returns undefined if the table is unfinished or damaged.
 */
export function measureOpenTable(path: string): Promise<number | undefined> {
  return withFile(path, 'r', async (file) => {
    const [metaindex, index] = (await readFooter(file)).indexes ?? [];
    if (metaindex === undefined || index === undefined) return undefined;
    const [, metaindexBytes] = verifyBlock(
      metaindex,
      await tryRead(file, metaindex.offset, metaindex.length),
    );
    const type = await tryRead(file, index.offset + index.length - TRAILER_BYTES, 1);
    // Snappy data begins with its uncompressed length.
    const start = await tryRead(file, index.offset, MAX_VARINT_BYTES);
    if (metaindexBytes === undefined || type === undefined || start === undefined) return undefined;
    const indexBytes =
      type[0] === SNAPPY
        ? Math.min(new FieldReader(start).readVarint(), MAX_SNAPPY_RATIO * index.length)
        : index.length;
    return parseIndexBlock('filter', metaindexBytes).reduce(
      (sum, { length }) => sum + length,
      indexBytes,
    );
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
  visit: (keys: Buffer[], block: TableBlock) => unknown,
): Promise<void> {
  const isWanted = ({ bounds }: TableBlock) =>
    bounds !== undefined &&
    compareKeys(bounds[0], range.lt) < 0 &&
    compareKeys(bounds[1], range.gte) >= 0;
  return withFile(path, 'r', async (file) => {
    for await (const [block, bytes] of readTableBlocks(file, isWanted)) {
      if (bytes === undefined) continue;
      const keys = parseBlock(bytes).map(([key]) => key);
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
  bad: readonly TableBlock[],
  mode: 'unreadable' | 'empty',
): Promise<void> {
  const patches = bad.map(({ kind, offset, length }): TablePatch => {
    if (mode === 'unreadable')
      return { offset: offset + length - TRAILER_BYTES, bytes: Buffer.of(INVALID_TYPE) };
    // A data block of zeros has no entries. A filter of zeros would reject every key, so filters
    // get the invalid type instead.
    const bytes = Buffer.alloc(length, kind === 'data' ? 0 : INVALID_TYPE);
    bytes.writeUInt32LE(computeChecksum(bytes), length - CRC_BYTES);
    return { offset, bytes };
  });
  return patchTable(path, patches);
}

export interface TablePatch {
  readonly offset: number;
  readonly bytes: Buffer;
}

/** Replaces a table with a patched copy. Writing a copy also moves the data off any bad sector. */
export async function patchTable(path: string, patches: readonly TablePatch[]): Promise<void> {
  // If a crash leaves a file with this name behind, LevelDB deletes it.
  const copy = join(dirname(path), '000000.dbtmp');
  await withFile(copy, 'w', async (file) => {
    await withFile(path, 'r', async (original) => {
      for await (const page of readFilePages(original)) await file.writeFile(page);
    });
    for (const { offset, bytes } of patches) await file.write(bytes, 0, bytes.length, offset);
    await syncFile(file);
  });
  await rename(copy, path);
  await syncFolder(dirname(path));
}

/**
 * Prepares a table for LevelDB's repair, which needs intact blocks and at least one key. Bad blocks
 * are emptied, and a table without readable keys is renamed so that LevelDB ignores it.
 */
export async function salvageTable(path: string): Promise<void> {
  const bad = await findBadBlocks(path);
  let keys = 0;
  await visitBlocks(
    path,
    { gte: FIRST_KEY, lt: LAST_KEY },
    (blockKeys) => (keys += blockKeys.length),
  );
  if (keys === 0) await rename(path, `${path}.damaged`);
  else if (bad.length > 0) await replaceBadBlocks(path, bad, 'empty');
}

function computeChecksum(block: Buffer): number {
  return maskCrc(crc32c(block, 0, block.length - CRC_BYTES));
}

/**
 * A block, and its bytes if it is intact. The bytes are valid only until the next block is read.
 */
type VerifiedBlock = [block: TableBlock, bytes?: Buffer];

/**
 * Verifies and yields the wanted blocks. If the footer or an index block is damaged, the blocks
 * that it lists cannot be found. The damaged footer or index block is then yielded instead.
 */
async function* readTableBlocks(
  file: FileHandle,
  isWanted: (block: TableBlock) => boolean,
  pause?: () => Promise<unknown>,
): AsyncGenerator<VerifiedBlock, void, undefined> {
  const { footerOffset, indexes } = await readFooter(file);
  if (indexes === undefined) {
    yield [
      {
        kind: 'footer',
        offset: footerOffset,
        length: FOOTER_BYTES,
        problem: 'its footer is damaged',
      },
    ];
    return;
  }
  for (const index of indexes) {
    const [block, bytes] = verifyBlock(index, await tryRead(file, index.offset, index.length));
    if (bytes === undefined) yield [block];
    else yield* verifyBlocks(file, parseIndexBlock(index.kind, bytes).filter(isWanted), pause);
  }
}

/**
 * Verifies and yields the given blocks, which must be in file order. Adjacent blocks share one
 * read.
 */
export async function* verifyBlocks(
  file: FileHandle,
  blocks: readonly TableBlock[],
  pause?: () => Promise<unknown>,
): AsyncGenerator<VerifiedBlock, void, undefined> {
  const last = blocks.at(-1);
  const end = last === undefined ? 0 : last.offset + last.length;
  let reusedBuffer = Buffer.alloc(0);
  let chunkExtent: Extent = { offset: 0, length: 0 };
  // The bytes of `chunkExtent`, as a view of `reusedBuffer`. Undefined if the read failed.
  let chunk: Buffer | undefined;
  for (const block of blocks) {
    const { offset, length } = block;
    if (offset + length > chunkExtent.offset + chunkExtent.length) {
      chunkExtent = { offset, length: Math.max(length, Math.min(READ_BYTES, end - offset)) };
      if (reusedBuffer.length < chunkExtent.length)
        reusedBuffer = Buffer.allocUnsafe(chunkExtent.length);
      await pause?.();
      chunk = await tryRead(file, offset, chunkExtent.length, reusedBuffer);
    }
    const bytes = chunk?.subarray(
      offset - chunkExtent.offset,
      offset - chunkExtent.offset + length,
    );
    // If the shared read failed, read this block alone: the bad sector may be in another block.
    yield verifyBlock(block, bytes ?? (await tryRead(file, offset, length)));
  }
}

function verifyBlock(block: TableBlock, bytes: Buffer | undefined): VerifiedBlock {
  if (bytes && computeChecksum(bytes) === bytes.readUInt32LE(bytes.length - CRC_BYTES))
    return [block, bytes];
  const what = bytes === undefined ? 'cannot be read' : 'fails its checksum';
  return [{ ...block, problem: `its block at byte ${block.offset} ${what}` }];
}

async function readFooter(file: FileHandle) {
  const footerOffset = (await file.stat()).size - FOOTER_BYTES;
  const footer = footerOffset < 0 ? undefined : await tryRead(file, footerOffset, FOOTER_BYTES);
  return { footerOffset, indexes: parseFooter(footer, footerOffset) };
}

/**
 * Returns the metaindex and the index, which directly precede the footer, or undefined if the
 * footer is invalid.
 */
export function parseFooter(
  footer: Buffer | undefined,
  footerOffset: number,
): TableBlock[] | undefined {
  if (!footer?.subarray(-TABLE_MAGIC.length).equals(TABLE_MAGIC)) return undefined;
  const reader = new FieldReader(footer);
  const metaindex: TableBlock = { kind: 'filter', ...readExtent(reader) };
  const index: TableBlock = { kind: 'index', ...readExtent(reader) };
  const fits =
    metaindex.offset + metaindex.length === index.offset &&
    index.offset + index.length === footerOffset;
  return fits ? [metaindex, index] : undefined;
}

function readExtent(reader: FieldReader): Extent {
  return { offset: reader.readVarint(), length: reader.readVarint() + TRAILER_BYTES };
}

/**
 * Returns the blocks that an index block lists. The index key of a data block lies between its last
 * entry and the first entry of the next block, so consecutive index keys give its bounds.
 */
export function parseIndexBlock(indexKind: TableBlock['kind'], bytes: Buffer): TableBlock[] {
  // `replaceBadBlocks` gives a damaged metaindex the invalid type. It then lists nothing.
  if (bytes[bytes.length - TRAILER_BYTES] === INVALID_TYPE) return [];
  let previousIndexKey: Uint8Array = NO_BYTES;
  return parseBlock(bytes).map(([key, value]) => {
    const extent = readExtent(new FieldReader(value));
    if (indexKind === 'filter') return { kind: 'filter', ...extent };
    const bounds = [previousIndexKey, stripKeySuffix(key)] as const;
    previousIndexKey = bounds[1];
    return { kind: 'data', ...extent, bounds };
  });
}

/**
 * Returns the entries of a block, or throws a RangeError if it is malformed. A block holds its
 * entries, then the 4-byte offset of each restart point (an entry that stores its full key), then
 * the number of restart points.
 */
export function parseBlock(block: Buffer): [key: Buffer, value: Buffer][] {
  const type = block[block.length - TRAILER_BYTES];
  const stored = block.subarray(0, -TRAILER_BYTES);
  const { plain, isWhole } =
    type === SNAPPY ? uncompress(stored) : { plain: stored, isWhole: type === UNCOMPRESSED };
  if (!isWhole) throw new RangeError('a block cannot be uncompressed');
  const restarts = plain.readUInt32LE(plain.length - 4);
  // A block that `replaceBadBlocks` has emptied is all zeros.
  if (restarts === 0 && plain.every((byte) => byte === 0)) return [];
  const end = plain.length - 4 * (restarts + 1);
  const entries = [...parseEntries(plain.subarray(0, end), 0)];
  const starts = new Set([0, ...entries.map(({ offset }) => offset)]);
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
): Generator<{ key: Buffer; value: Buffer; offset: number }> {
  const reader = new FieldReader(plain);
  reader.offset = start;
  for (let key = Buffer.alloc(0); !reader.isAtEnd;) {
    const { offset } = reader;
    const [shared, keyBytes, valueBytes] = [
      reader.readVarint(),
      reader.readVarint(),
      reader.readVarint(),
    ];
    if (
      shared > key.length ||
      shared + keyBytes === 0 ||
      reader.offset + keyBytes + valueBytes > plain.length
    )
      throw new RangeError('an entry of a block is malformed');
    key = Buffer.concat([key.subarray(0, shared), reader.readBytes(keyBytes)]);
    yield { key, value: reader.readBytes(valueBytes), offset };
  }
}

/**
 * Decompresses Snappy data, which consists of literals and copies of earlier output (see Snappy's
 * format_description.txt). If the data is malformed, `isWhole` is false, and `plain` has as much as
 * could be decoded.
 */
export function uncompress(data: Buffer): { plain: Buffer; isWhole: boolean } {
  const reader = new FieldReader(data);
  let plain = Buffer.alloc(0);
  try {
    const length = reader.readVarint();
    plain = Buffer.alloc(Math.min(length, MAX_SNAPPY_RATIO * data.length));
    let offset = 0;
    while (!reader.isAtEnd) {
      const tag = reader.readUint(1);
      const [kind, size] = [tag & 3, tag >>> 2];
      // Kind 0 is a literal. Kinds 1, 2 and 3 are copies, with a distance of 11, 16 or 32 bits.
      if (kind === 0) {
        // A size below 60 is the length minus one. Sizes 60 to 63 mean that it follows in 1 to 4
        // bytes.
        const count = 1 + (size < 60 ? size : reader.readUint(size - 59));
        reader.readBytes(count).copy(plain, offset);
        offset += count;
        continue;
      }
      // In kind 1, the upper three bits of `size` belong to the distance, and the lower three are
      // the length minus four. In kinds 2 and 3, the distance follows in 2 or 4 bytes, and `size`
      // is the length minus one.
      const distance =
        kind === 1 ? 256 * (size >>> 3) + reader.readUint(1) : reader.readUint(2 * kind - 2);
      const end = offset + (kind === 1 ? 4 + (size & 7) : 1 + size);
      if (distance === 0 || distance > offset) return { plain, isWhole: false };
      for (; offset < end; offset++) plain[offset] = plain[offset - distance] as number;
    }
    return { plain, isWhole: offset === length && reader.offset === data.length };
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
    return { plain, isWhole: false };
  }
}

/** Yields the whole file page by page, with zeros in place of unreadable pages. */
async function* readFilePages(file: FileHandle): AsyncGenerator<Buffer, void, undefined> {
  const { size } = await file.stat();
  for (let offset = 0; offset < size; offset += PAGE_BYTES) {
    const length = Math.min(PAGE_BYTES, size - offset);
    yield (await tryRead(file, offset, length)) ?? Buffer.alloc(length);
  }
}

/** The error codes with which disks and file systems report lost data. */
const UNREADABLE_CODES = new Set(['EIO', 'EBADMSG', 'EUCLEAN', 'ENODATA']);

/**
 * Reads `length` bytes, or returns undefined if they are unreadable or past the end of the file.
 */
export async function tryRead(
  file: FileHandle,
  offset: number,
  length: number,
  into = Buffer.allocUnsafe(length),
): Promise<Buffer | undefined> {
  try {
    for (let done = 0; done < length;) {
      const { bytesRead } = await file.read(into, done, length - done, offset + done);
      if (bytesRead === 0) return undefined;
      done += bytesRead;
    }
    return into.subarray(0, length);
  } catch (error) {
    if (UNREADABLE_CODES.has((error as NodeJS.ErrnoException).code ?? '')) return undefined;
    throw error;
  }
}
