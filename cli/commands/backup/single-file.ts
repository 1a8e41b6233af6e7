import { randomUUID } from 'node:crypto';
import { access, constants, open, rm, type FileHandle } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { TextDecoder } from 'node:util';
import { refusal, usageError } from '../../output/failure.js';
import { openInput, withoutFirst } from '../../input/input.js';
import { note } from '../../output/output.js';
import { PRIVATE } from '../../output/output-file.js';
import { BackupFile } from './backup-file.js';
import { ABANDONED } from './file-format.js';
import { unzipped } from './folder.js';

const CHUNK_BYTES = 64 * 1024;
const GZIP_START = 0x1f;
/** By the first byte of the byte order mark. */
const ENCODINGS: Partial<Record<number, string>> = { 0xff: 'utf-16le', 0xfe: 'utf-16be' };
const NEW_START = Buffer.from(`\n${ABANDONED}`);

/** Runs `use` with the full backup in a file or a pipe, compressed or not. */
export async function withSingleFile(
  path: string,
  isFile: boolean,
  use: (file: BackupFile) => Promise<void>,
): Promise<void> {
  const name = path === '-' ? 'the input' : path;
  await using handle = await (isFile ? open(path) : spool(path));
  const { buffer } = await handle.read(Buffer.alloc(1), 0, 1, 0);
  const text = () =>
    asWritten(buffer[0] === GZIP_START ? unzipped(name, chunksOf(handle)) : chunksOf(handle));
  const start = await abandonedBytes(text());
  const file = await BackupFile.open(name, () => withoutFirst(start, text()));
  if (file.header.kind !== 'full') {
    throw usageError(`${name} is an increment`, `Name its folder, with --at ${file.header.at}`);
  }
  await use(file);
}

/** Undoes what Windows shells and terminals do to text. The checksums prove the result right. */
async function* asWritten(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  let decoder: TextDecoder | undefined;
  let last = '\n';
  for await (const chunk of chunks) {
    decoder ??= new TextDecoder(ENCODINGS[chunk[0] as number]);
    // JSON escapes line breaks, so none of these is part of a key or value.
    const text = (last + decoder.decode(chunk, { stream: true })).replaceAll(
      /[\r\n]{2,}|\r/g,
      '\n',
    );
    last = text.endsWith('\n') ? '\n' : ' ';
    yield Buffer.from(text.slice(1));
  }
  if (last !== '\n') yield Buffer.from('\n');
}

/** How many bytes at the start were abandoned. */
async function abandonedBytes(chunks: AsyncIterable<Buffer>): Promise<number> {
  let [read, abandoned] = [0, 0];
  let window = Buffer.alloc(0);
  for await (const chunk of chunks) {
    read += chunk.length;
    window = Buffer.concat([window.subarray(-NEW_START.length), chunk]);
    const at = window.lastIndexOf(NEW_START);
    if (at !== -1) abandoned = read - window.length + at + NEW_START.length;
  }
  return abandoned;
}

/** A restore reads twice. So a pipe is copied to a file, which is unlinked and so cannot remain. */
async function spool(path: string): Promise<FileHandle> {
  const { chunks } = openInput(path === '-' ? undefined : path, 'pipe a backup into this command');
  const folder = await chooseSpoolFolder();
  const explain = ({ code = 'EIO', message }: NodeJS.ErrnoException): never => {
    throw refusal(
      code,
      `cannot keep a temporary copy of the input in ${folder}: ${message}`,
      'Nothing was restored. Set TMPDIR to a writable folder with room for the backup, or name a file.',
    );
  };
  const place = join(folder, `kvctl-restore-${randomUUID()}`);
  const handle = await open(place, 'wx+', PRIVATE).catch(explain);
  await rm(place);
  for await (const chunk of chunks as AsyncIterable<Buffer>)
    await handle.appendFile(chunk).catch(explain);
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

async function* chunksOf(handle: FileHandle): AsyncGenerator<Uint8Array> {
  for (let at = 0; ;) {
    const { buffer, bytesRead } = await handle.read(Buffer.alloc(CHUNK_BYTES), 0, CHUNK_BYTES, at);
    if (bytesRead === 0) return;
    at += bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}
