// Lets `kvctl restore` read a full backup from a single file or a pipe instead of a backup folder.
// If a backup to a pipe had to restart, it wrote an `ABANDONED_LINE`, and everything up to the last
// such line is skipped.

import { randomUUID } from 'node:crypto';
import { access, constants, open, rm, type FileHandle } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { TextDecoder } from 'node:util';
import { refusalError, usageError } from '../../output/failure.js';
import { openInput } from '../../input/input.js';
import { note } from '../../output/output.js';
import { PRIVATE_FILE_MODE } from '../../output/output-file.js';
import { BackupFile } from './backup-file.js';
import { ABANDONED_LINE } from './file-format.js';
import { gunzipChunks } from './folder.js';

const CHUNK_BYTES = 64 * 1024;
const GZIP_FIRST_BYTE = 0x1f;
/** Maps the first byte of a byte order mark to its encoding. */
const ENCODINGS: Partial<Record<number, string>> = { 0xff: 'utf-16le', 0xfe: 'utf-16be' };
const RESTART_MARKER = Buffer.from(`\n${ABANDONED_LINE}`);

/**
 * Runs `use` with the full backup at `path`, which may be gzip-compressed. Unless `isFile` is set,
 * `path` is a pipe, or `-` for standard input.
 */
export async function withSingleFile(
  path: string,
  isFile: boolean,
  use: (file: BackupFile) => Promise<void>,
): Promise<void> {
  const name = path === '-' ? 'the input' : path;
  const handle = await (isFile ? open(path) : spool(path));
  // Under Yarn's Plug'n'Play, the handle itself is not disposable.
  await using _ = { [Symbol.asyncDispose]: () => handle.close() };
  const { buffer: firstByte } = await handle.read(Buffer.alloc(1), 0, 1, 0);
  const isGzip = firstByte[0] === GZIP_FIRST_BYTE;
  const readText = () =>
    normalizeText(isGzip ? gunzipChunks(name, readChunks(handle)) : readChunks(handle));
  // The file is read from the start several times: first to find the last restart, and then by
  // `BackupFile`.
  const abandonedBytes = await countAbandonedBytes(readText());
  const file = await BackupFile.open(name, () => skipBytes(abandonedBytes, readText()));
  if (file.header.kind !== 'full') {
    throw usageError(
      `${name} is an incremental backup`,
      `Specify its folder instead, with --at ${file.header.at}`,
    );
  }
  await use(file);
}

/**
 * Undoes the changes that Windows shells and terminals make to text: UTF-16 encoding, carriage
 * returns and blank lines. The backup's checksums verify the result.
 */
async function* normalizeText(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  let decoder: TextDecoder | undefined;
  // A run of line breaks may span two chunks. To collapse it, each chunk gets a one-character
  // prefix, which is cut off again afterward. The prefix is a line break if the previous chunk
  // ended with one, and otherwise a space.
  let lastCharacter = '\n';
  for await (const chunk of chunks) {
    // Without a byte order mark, the encoding is undefined, which means UTF-8.
    decoder ??= new TextDecoder(ENCODINGS[chunk[0] as number]);
    // JSON escapes line breaks, so none of those replaced here is part of a key or value.
    const text = (lastCharacter + decoder.decode(chunk, { stream: true })).replaceAll(
      /[\r\n]{2,}|\r/g,
      '\n',
    );
    lastCharacter = text.endsWith('\n') ? '\n' : ' ';
    yield Buffer.from(text.slice(1));
  }
  if (lastCharacter !== '\n') yield Buffer.from('\n');
}

/** Returns the offset just after the last `ABANDONED_LINE`, or 0 if there is none. */
async function countAbandonedBytes(chunks: AsyncIterable<Buffer>): Promise<number> {
  let [bytesRead, abandonedBytes] = [0, 0];
  let searchBuffer = Buffer.alloc(0);
  for await (const chunk of chunks) {
    bytesRead += chunk.length;
    // Keep the end of the previous chunk, because a marker may span two chunks.
    searchBuffer = Buffer.concat([searchBuffer.subarray(-RESTART_MARKER.length), chunk]);
    const index = searchBuffer.lastIndexOf(RESTART_MARKER);
    if (index !== -1)
      abandonedBytes = bytesRead - searchBuffer.length + index + RESTART_MARKER.length;
  }
  return abandonedBytes;
}

/**
 * Copies a pipe to a temporary file, because a restore reads its input more than once. The file is
 * unlinked immediately, so it cannot be left behind.
 */
async function spool(path: string): Promise<FileHandle> {
  const { chunks } = openInput(path === '-' ? undefined : path, 'pipe a backup into this command');
  const folder = await chooseSpoolFolder();
  const throwSpoolError = ({ code = 'EIO', message }: NodeJS.ErrnoException): never => {
    throw refusalError(
      code,
      `cannot keep a temporary copy of the input in ${folder}: ${message}`,
      'Nothing was restored. Set TMPDIR to a writable folder with room for the backup, or name a file.',
    );
  };
  const tempPath = join(folder, `kvctl-restore-${randomUUID()}`);
  const handle = await open(tempPath, 'wx+', PRIVATE_FILE_MODE).catch(throwSpoolError);
  await rm(tempPath);
  for await (const chunk of chunks as AsyncIterable<Buffer>)
    await handle.appendFile(chunk).catch(throwSpoolError);
  return handle;
}

/** Prefers the temporary folder. In a node's container, only the data volume may be writable. */
async function chooseSpoolFolder(): Promise<string> {
  const data = process.env['QUORATE_DATA'];
  const isWritable = await access(tmpdir(), constants.W_OK).then(
    () => true,
    () => false,
  );
  if (isWritable || !data) return tmpdir();
  note(`${tmpdir()} is not writable; keeping a temporary copy of the input in ${dirname(data)}`);
  return dirname(data);
}

async function* readChunks(handle: FileHandle): AsyncGenerator<Uint8Array> {
  for (let position = 0; ;) {
    const { buffer, bytesRead } = await handle.read(
      Buffer.alloc(CHUNK_BYTES),
      0,
      CHUNK_BYTES,
      position,
    );
    if (bytesRead === 0) return;
    position += bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}

/** Yields `chunks` without their first `bytes` bytes. */
async function* skipBytes(
  bytes: number,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  let bytesToSkip = bytes;
  for await (const chunk of chunks) {
    if (bytesToSkip < chunk.length) yield chunk.subarray(bytesToSkip);
    bytesToSkip = Math.max(bytesToSkip - chunk.length, 0);
  }
}
