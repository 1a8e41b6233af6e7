import { rename, writeFile, type FileHandle } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { NO_BYTES } from '../../core/bytes.js';
import { compareKeys } from '../../core/scans/key-range.js';
import type { StoreEntry, StoreRange } from '../ports/store.js';
import { syncFolder, withFile } from '../sync-folder.js';
import { crc32c, masked, wrongBytes } from './crc32c.js';
import { FieldReader, withoutSuffix } from './field-reader.js';
import { FIRST_KEY, LAST_KEY } from './level-parts.js';

// A table of LevelDB (doc/table_format.md) is a row of blocks, each followed by its type and a CRC.
// The footer says where two lists are: one names the Bloom filter, and the index names the blocks of
// data. LevelDB checks no CRC, and maps its tables, so that a sector that cannot be read ends the
// process. This file checks them, with plain reads.

const FOOTER_BYTES = 48;
const MAGIC = Buffer.from('57fb808b247547db', 'hex');
const TRAILER_BYTES = 5;
const CRC_BYTES = 4;
const PLAIN = 0;
const SNAPPY = 1;
/** LevelDB fails every read of a block whose type it does not know, and does without such a filter. */
const NO_TYPE = 0xff;
const READ_BYTES = 1024 * 1024;
const PAGE_BYTES = 4096;

export type Bounds = readonly [first: Uint8Array, last: Uint8Array];

/** Where a block lies, with its trailer. */
interface Extent {
  readonly at: number;
  readonly length: number;
}

export interface Block extends Extent {
  /** The footer counts as part of the index, and the list that names the filter as part of that. */
  readonly kind: 'data' | 'filter' | 'index';
  /** No key of a block of data is below the first bound or above the second. */
  readonly bounds?: Bounds;
  /** Undefined if the block is sound. */
  readonly problem?: string;
}

/** Rejects with errors of the file system. */
export function badBlocksOf(path: string): Promise<Block[]> {
  return withFile(path, 'r', async (file) => {
    const bad: Block[] = [];
    for await (const [block] of blocksOf(file)) if (block.problem) bad.push(block);
    return bad;
  });
}

/**
 * Shows `visit` the sound blocks of data that may have keys of the range. It gets the keys of all
 * their entries, overwritten and deleting ones too, each with LevelDB's suffix.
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
 * The entries of a bad block of data, if one wrong byte explains its checksum, and the block is
 * well-formed without it. That is good evidence, but no proof.
 */
export async function legibleEntries(path: string, bad: Block): Promise<StoreEntry[] | undefined> {
  const bytes = await withFile(path, 'r', (file) => read(file, bad.at, bad.length));
  if (bytes === undefined || bad.bounds === undefined) return undefined;
  const crcAt = bad.length - CRC_BYTES;
  // An interrupted mending has overwritten the type.
  for (const type of [PLAIN, SNAPPY]) {
    bytes[bad.length - TRAILER_BYTES] = type;
    for (const [at, bits] of wrongBytes(bytes.subarray(0, crcAt), bytes.readUInt32LE(crcAt))) {
      const block = Buffer.from(bytes);
      block[at] = bytes.readUInt8(at) ^ bits;
      const entries = orderedEntriesIn(block, bad.bounds);
      if (entries !== undefined) return entries;
    }
  }
  return undefined;
}

function orderedEntriesIn(block: Buffer, [first, last]: Bounds): StoreEntry[] | undefined {
  try {
    const entries = entriesIn(block).map(([key, value]): StoreEntry => [withoutSuffix(key), value]);
    const keys = [...entries.map(([key]) => key), last];
    const isOrdered = keys.every((key, i) => compareKeys(keys[i - 1] ?? first, key) <= 0);
    return isOrdered && entries.length > 0 ? entries : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Replaces a table by a copy, which lies on no bad sector. In the copy the bad blocks are either
 * `unreadable` for LevelDB, and still bad, or `empty` and sound. The index must not be among them.
 */
export async function replaceBadBlocks(
  path: string,
  bad: readonly Block[],
  by: 'unreadable' | 'empty',
): Promise<void> {
  // If a file of this name is left behind, LevelDB deletes it.
  const copy = join(dirname(path), '000000.dbtmp');
  await withFile(path, 'r', (file) => writeFile(copy, pagesOf(file)));
  await withFile(copy, 'r+', async (file) => {
    for (const { kind, at, length } of bad) {
      if (by === 'unreadable') {
        await file.write(Buffer.of(NO_TYPE), 0, 1, at + length - TRAILER_BYTES);
        continue;
      }
      // Zeros are a block without entries. As a filter they would deny every key.
      const block = Buffer.alloc(length, kind === 'data' ? 0 : NO_TYPE);
      block.writeUInt32LE(checksumOf(block), length - CRC_BYTES);
      await file.write(block, 0, length, at);
    }
    await file.sync();
  });
  await rename(copy, path);
  await syncFolder(dirname(path));
}

/** Prepares a table for LevelDB's repair, which must find only sound blocks, and at least one key. */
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

/** A block, and its bytes if it is sound. They are valid until the next block is read. */
type Checked = [block: Block, bytes?: Buffer];

/** Checks the blocks that are wanted. If a list is damaged, it stands for the blocks that it names. */
async function* blocksOf(
  file: FileHandle,
  isWanted: (block: Block) => boolean = () => true,
): AsyncGenerator<Checked, void, undefined> {
  const footerAt = (await file.stat()).size - FOOTER_BYTES;
  const lists =
    footerAt < 0 ? undefined : listsIn(await read(file, footerAt, FOOTER_BYTES), footerAt);
  if (lists === undefined) {
    yield [{ kind: 'index', at: footerAt, length: FOOTER_BYTES, problem: 'its footer is damaged' }];
    return;
  }
  for (const list of lists) {
    const [block, bytes] = checked(list, await read(file, list.at, list.length));
    if (bytes === undefined) yield [block];
    else yield* checkAll(file, blocksIn(list, bytes).filter(isWanted));
  }
}

/** Reads neighbouring blocks together. */
async function* checkAll(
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

/** The two blocks that list the others. They lie right before the footer. */
function listsIn(footer: Buffer | undefined, footerAt: number): Block[] | undefined {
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

/** In the index, the key of a block lies between its last entry and the first of the next block. */
function blocksIn(list: Block, bytes: Buffer): Block[] {
  let before: Uint8Array = NO_BYTES;
  return entriesIn(bytes).map(([key, value]) => {
    const extent = extentAt(new FieldReader(value));
    if (list.kind === 'filter') return { kind: 'filter', ...extent };
    const bounds = [before, withoutSuffix(key)] as const;
    before = bounds[1];
    return { kind: 'data', ...extent, bounds };
  });
}

/**
 * A block has entries, then offsets of four bytes, then their number. Each key is stored without
 * the bytes that it shares with the one before.
 */
function entriesIn(block: Buffer): [key: Buffer, value: Buffer][] {
  const type = block[block.length - TRAILER_BYTES];
  if (type === NO_TYPE) return [];
  const stored = block.subarray(0, -TRAILER_BYTES);
  const plain = type === SNAPPY ? uncompress(stored) : stored;
  const offsets = plain.readUInt32LE(plain.length - 4);
  const end = offsets === 0 ? 0 : plain.length - 4 * (offsets + 1);
  const reader = new FieldReader(plain.subarray(0, end));
  const entries: [Buffer, Buffer][] = [];
  for (let key = Buffer.alloc(0); !reader.isAtEnd;) {
    const [shared, keyBytes, valueBytes] = [reader.varint(), reader.varint(), reader.varint()];
    key = Buffer.concat([key.subarray(0, shared), reader.bytes(keyBytes)]);
    entries.push([key, reader.bytes(valueBytes)]);
  }
  if (reader.at > end) throw new RangeError('the last entry of a block is cut off');
  return entries;
}

/** Snappy (format_description.txt): literals, and copies of earlier output. */
function uncompress(data: Buffer): Buffer {
  const reader = new FieldReader(data);
  const out = Buffer.allocUnsafe(reader.varint());
  let at = 0;
  while (!reader.isAtEnd) {
    const tag = reader.number(1);
    const [kind, size] = [tag & 3, tag >>> 2];
    if (kind === 0) {
      at += reader.bytes(1 + (size < 60 ? size : reader.number(size - 59))).copy(out, at);
      continue;
    }
    const back = kind === 1 ? 256 * (size >>> 3) + reader.number(1) : reader.number(2 * kind - 2);
    const end = at + (kind === 1 ? 4 + (size & 7) : 1 + size);
    for (; at < end; at++) out[at] = out[at - back] as number;
  }
  if (at !== out.length) throw new RangeError('a block does not have the length that it states');
  return out;
}

/** The whole file, with zeros for the pages that cannot be read. */
async function* pagesOf(file: FileHandle): AsyncGenerator<Buffer, void, undefined> {
  const { size } = await file.stat();
  for (let at = 0; at < size; at += PAGE_BYTES) {
    const length = Math.min(PAGE_BYTES, size - at);
    yield (await read(file, at, length)) ?? Buffer.alloc(length);
  }
}

/** How disks and file systems say that they have lost the data. */
const UNREADABLE = new Set(['EIO', 'EBADMSG', 'EUCLEAN', 'ENODATA']);

/** Undefined if the disk cannot give these bytes. */
async function read(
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
