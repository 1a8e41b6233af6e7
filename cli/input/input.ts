import {
  createReadStream,
  fstatSync,
  readFileSync,
  readlinkSync,
  statSync,
  type Stats,
} from 'node:fs';
import type { Readable } from 'node:stream';
import { DEFAULT_LIMITS } from '../../src/core/limits.js';
import { usageError } from '../output/failure.js';
import { unlessFails } from '../process/system.js';

export interface Input {
  /** `-` for standard input. */
  readonly path: string;
  /** Undefined for standard input and pipes, which have no size. */
  readonly stats: Stats | undefined;
  readonly chunks: Readable;
}

const CHUNK_BYTES = 256 * 1024;

/**
 * Opens the file at `path`, or standard input when `path` is `-` or undefined. Without a path and
 * without a pipe, the command would silently wait for somebody to type: that is refused with the
 * message `missing`.
 */
export function openInput(path: string | undefined, missing: string): Input {
  if (path === undefined && process.stdin.isTTY) throw usageError(missing);
  if (path === undefined || path === '-') {
    return { path: '-', stats: undefined, chunks: process.stdin };
  }
  const stats = statSync(path);
  if (stats.isDirectory()) throw usageError(`${path} is a directory, not a file`);
  return {
    path,
    stats: stats.isFile() ? stats : undefined,
    chunks: createReadStream(path, { highWaterMark: CHUNK_BYTES }),
  };
}

/** Reads the whole input. Refuses more than `maxBytes`, which no node would store. */
export async function readWhole(input: Input, maxBytes: number): Promise<Uint8Array> {
  const parts: Buffer[] = [];
  let bytes = 0;
  for await (const part of input.chunks as AsyncIterable<Buffer>) {
    bytes += part.length;
    if (bytes > maxBytes) {
      throw usageError(
        `value: longer than ${maxBytes} bytes, which no node stores`,
        `Nodes store up to ${DEFAULT_LIMITS.maxValueBytes} bytes, unless started with another --max-value-bytes.`,
      );
    }
    parts.push(part);
  }
  return Buffer.concat(parts);
}

export async function* withoutFirst(
  bytes: number,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  let left = bytes;
  for await (const chunk of chunks) {
    if (left < chunk.length) yield chunk.subarray(left);
    left = Math.max(left - chunk.length, 0);
  }
}

/**
 * Reads a value that was piped in for this command alone, as in `date | kvctl put now`.
 *
 * In `while read key; do kvctl put "$key"; done < list`, standard input is the rest of the list,
 * which must not be stored as a value. So an input that something else has read from gives
 * undefined, as an empty one does.
 */
export async function readPiped(maxBytes: number): Promise<Uint8Array | undefined> {
  const stats = fstatSync(0);
  // A terminal, or /dev/null, which Node.js also opens in place of a closed standard input.
  if (stats.isCharacterDevice()) return undefined;
  if (unlessFails(stats.isFile() ? isPartlyRead : isReadByShell)) return undefined;
  const value = await readWhole(openInput('-', ''), maxBytes);
  return value.length === 0 ? undefined : value;
}

/** Whether another process has read from the file before us. Throws unless on Linux. */
function isPartlyRead(): boolean {
  return !/^pos:\s*0$/m.test(readFileSync('/proc/self/fdinfo/0', 'utf8'));
}

/**
 * Whether the shell that started us has read from the same pipe, as the loop in
 * `cat list | while read key` does. Throws unless on Linux.
 *
 * For such a loop the shell forks. The fork has the same command line as its parent, and it has
 * read nothing but the pipe. So if it has read any bytes, they came from there.
 */
function isReadByShell(): boolean {
  const shell = `/proc/${process.ppid}`;
  const parent = /^PPid:\s*(\d+)$/m.exec(readFileSync(`${shell}/status`, 'utf8'))?.[1];
  return (
    readlinkSync(`${shell}/fd/0`) === readlinkSync('/proc/self/fd/0') &&
    readFileSync(`${shell}/cmdline`).equals(readFileSync(`/proc/${parent}/cmdline`)) &&
    !/^rchar: 0$/m.test(readFileSync(`${shell}/io`, 'utf8'))
  );
}
