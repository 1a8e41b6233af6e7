import { rename, writeFile, type FileHandle } from 'node:fs/promises';
import { crc32c, findFlippedBit, masked } from './crc32c.js';
import { FieldReader } from './field-reader.js';
import { withFile } from '../sync-folder.js';

// A table of LevelDB (doc/table_format.md) is a row of blocks, each followed by its type and a CRC.
// The footer says where two of them are, and these two list the others. LevelDB checks no CRC, and
// maps its tables, so that a sector that cannot be read ends the process. This file checks them,
// with plain reads.

const FOOTER_BYTES = 48;
const MAGIC = Buffer.from('57fb808b247547db', 'hex');
const TRAILER_BYTES = 5;
const CRC_BYTES = 4;
const SNAPPY = 1;
/** LevelDB fails every read of a block whose type it does not know. */
const NO_TYPE = 0xff;
const READ_BYTES = 1024 * 1024;
const PAGE_BYTES = 4096;

/** Where a block lies, with its trailer. */
interface Extent {
  readonly at: number;
  readonly length: number;
}

interface BadBlock extends Extent {
  /** Undefined if it cannot be read, or if the table has no valid footer. */
  readonly bytes: Buffer | undefined;
  readonly problem: string;
}

/** What is wrong with a table; undefined if nothing is. Rejects with errors of the file system. */
export function checkTable(path: string): Promise<string | undefined> {
  return withFile(path, 'r', async (file) => {
    for await (const { problem } of badBlocks(file)) return problem;
    return undefined;
  });
}

/** Corrects the blocks, and a footer, in which one bit has flipped. Returns what is still wrong, if anything. */
export async function correctTable(path: string): Promise<string | undefined> {
  await withFile(path, 'r+', correctFooter);
  return mend(path, correct);
}

/** A footer has no CRC. It is right if the blocks that it names are sound. */
async function correctFooter(file: FileHandle): Promise<void> {
  const at = (await file.stat()).size - FOOTER_BYTES;
  const footer = at < 0 ? undefined : await read(file, at, FOOTER_BYTES);
  if (footer === undefined || listsIn(footer, at) !== undefined) return;
  for (let bit = 0; bit < 8 * FOOTER_BYTES; bit++) {
    const guess = flip(Buffer.from(footer), bit);
    const lists = (listsIn(guess, at) ?? []).map((list) => read(file, list.at, list.length));
    if (lists.length === 0 || !(await Promise.all(lists)).every((list) => list && isSound(list)))
      continue;
    await file.write(guess, 0, FOOTER_BYTES, at);
    return file.sync();
  }
}

function flip(bytes: Buffer, bit: number): Buffer {
  bytes.writeUInt8(bytes.readUInt8(bit >>> 3) ^ (1 << (bit & 7)), bit >>> 3);
  return bytes;
}

/**
 * Gives up the bad blocks of a table, so that LevelDB's repair keeps just the others. A table whose
 * blocks cannot be found is renamed.
 */
export async function salvageTable(path: string): Promise<void> {
  if ((await checkTable(path)) === undefined) return;
  // A copy does not lie on the bad sectors.
  await withFile(path, 'r', (file) => writeFile(`${path}.copy`, pagesOf(file), { flush: true }));
  await rename(`${path}.copy`, path);
  const problem = await mend(path, (block) => correct(block) || giveUp(block));
  if (problem !== undefined) await rename(path, `${path}.damaged`);
}

/** `change` changes a bad block in place, and returns whether it has. */
function mend(path: string, change: (block: Buffer) => boolean): Promise<string | undefined> {
  return withFile(path, 'r+', async (file) => {
    for await (const { at, bytes, problem } of badBlocks(file)) {
      if (bytes === undefined || !change(bytes)) return problem;
      await file.write(bytes, 0, bytes.length, at);
      await file.sync();
    }
    return undefined;
  });
}

function correct(block: Buffer): boolean {
  const crcAt = block.length - CRC_BYTES;
  const bit = findFlippedBit(block.subarray(0, crcAt), block.readUInt32LE(crcAt));
  if (bit === undefined) return false;
  if (bit >= 0) flip(block, bit);
  block.writeUInt32LE(checksumOf(block), crcAt);
  return true;
}

function giveUp(block: Buffer): boolean {
  block[block.length - TRAILER_BYTES] = NO_TYPE;
  block.writeUInt32LE(checksumOf(block), block.length - CRC_BYTES);
  return true;
}

function checksumOf(block: Buffer): number {
  return masked(crc32c(block, 0, block.length - CRC_BYTES));
}

function isSound(block: Buffer): boolean {
  return checksumOf(block) === block.readUInt32LE(block.length - CRC_BYTES);
}

/** The caller must stop at a bad block, unless it has mended its bytes. */
async function* badBlocks(file: FileHandle): AsyncGenerator<BadBlock, void, undefined> {
  const footerAt = (await file.stat()).size - FOOTER_BYTES;
  const lists =
    footerAt < 0 ? undefined : listsIn(await read(file, footerAt, FOOTER_BYTES), footerAt);
  if (lists === undefined) {
    yield { at: footerAt, length: 0, bytes: undefined, problem: 'its footer is damaged' };
    return;
  }
  for (const list of lists) {
    const bytes = await read(file, list.at, list.length);
    if (bytes === undefined || !isSound(bytes)) yield badBlock(list, bytes);
    yield* badAmong(file, extentsIn(bytes as Buffer));
  }
}

/** Reads neighbouring blocks together. */
async function* badAmong(
  file: FileHandle,
  extents: readonly Extent[],
): AsyncGenerator<BadBlock, void, undefined> {
  const last = extents.at(-1);
  const end = last === undefined ? 0 : last.at + last.length;
  let space = Buffer.alloc(0);
  let held: Extent = { at: 0, length: 0 };
  let chunk: Buffer | undefined;
  for (const extent of extents) {
    const { at, length } = extent;
    if (at + length > held.at + held.length) {
      held = { at, length: Math.max(length, Math.min(READ_BYTES, end - at)) };
      if (space.length < held.length) space = Buffer.allocUnsafe(held.length);
      chunk = await read(file, at, held.length, space);
    }
    const bytes =
      chunk?.subarray(at - held.at, at - held.at + length) ?? (await read(file, at, length));
    if (bytes === undefined || !isSound(bytes)) yield badBlock(extent, bytes);
  }
}

function badBlock(extent: Extent, bytes: Buffer | undefined): BadBlock {
  const what = bytes === undefined ? 'cannot be read' : 'fails its checksum';
  return { ...extent, bytes, problem: `its block at byte ${extent.at} ${what}` };
}

/** The two blocks that list the others. They lie right before the footer. */
function listsIn(footer: Buffer | undefined, footerAt: number): Extent[] | undefined {
  if (!footer?.subarray(-MAGIC.length).equals(MAGIC)) return undefined;
  const reader = new FieldReader(footer);
  const [meta, index] = [extentAt(reader), extentAt(reader)];
  const fits = meta.at + meta.length === index.at && index.at + index.length === footerAt;
  return fits ? [meta, index] : undefined;
}

function extentAt(reader: FieldReader): Extent {
  return { at: reader.varint(), length: reader.varint() + TRAILER_BYTES };
}

/** A list has entries of a key and an extent, then offsets of four bytes, then their number. */
function extentsIn(block: Buffer): Extent[] {
  const type = block[block.length - TRAILER_BYTES];
  if (type === NO_TYPE) return [];
  const stored = block.subarray(0, -TRAILER_BYTES);
  const list = type === SNAPPY ? uncompress(stored) : stored;
  const reader = new FieldReader(list.subarray(0, -4 * (list.readUInt32LE(list.length - 4) + 1)));
  const extents: Extent[] = [];
  while (!reader.isAtEnd) {
    const [, keyBytes] = [reader.varint(), reader.varint(), reader.varint()];
    reader.bytes(keyBytes);
    extents.push(extentAt(reader));
  }
  return extents;
}

/** Snappy (format_description.txt): literals, and copies of earlier output. The input is sound. */
function uncompress(data: Buffer): Buffer {
  const reader = new FieldReader(data);
  const out = Buffer.allocUnsafe(reader.varint());
  for (let at = 0; !reader.isAtEnd;) {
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
