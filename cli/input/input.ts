// Opens and reads the input of a kvctl command, which is either a file or standard input.

import { createReadStream, fstatSync, readFileSync, readlinkSync, statSync } from 'node:fs';
import type { Stats } from 'node:fs';
import type { Readable } from 'node:stream';
import { DEFAULT_LIMITS } from '../../src/core/limits.js';
import { usageError } from '../output/failure.js';
import { tryOrUndefined } from '../process/system.js';

export interface Input {
  /** `-` for standard input. */
  readonly path: string;
  /** Undefined for standard input and pipes, which have no size. */
  readonly stats: Stats | undefined;
  readonly chunks: Readable;
}

const CHUNK_BYTES = 256 * 1024;

/**
 * Opens the file at `path`, or standard input if `path` is `-` or undefined. If there is no path
 * and standard input is a terminal, it throws a usage error with `missingInputMessage`, because the
 * command would otherwise wait silently for typed input.
 */
export function openInput(path: string | undefined, missingInputMessage: string): Input {
  if (path === undefined && process.stdin.isTTY) throw usageError(missingInputMessage);
  if (path === undefined || path === '-')
    return { path: '-', stats: undefined, chunks: process.stdin };
  const stats = statSync(path);
  if (stats.isDirectory()) throw usageError(`${path} is a directory, not a file`);
  // With `start`, each opening reads a file from its beginning, even through /dev/stdin.
  const options = { highWaterMark: CHUNK_BYTES, ...(stats.isFile() && { start: 0 }) };
  const chunks = createReadStream(path, options);
  return { path, stats: stats.isFile() ? stats : undefined, chunks };
}

/** Reads the entire input as one value. Throws beyond `maxBytes`, which no node would store. */
export async function readEntireInput(input: Input, maxBytes: number): Promise<Uint8Array> {
  const parts: Buffer[] = [];
  let bytes = 0;
  for await (const part of input.chunks as AsyncIterable<Buffer>) {
    bytes += part.length;
    if (bytes > maxBytes) {
      throw usageError(
        `value: longer than ${maxBytes} bytes, the maximum that any node can store`,
        `Nodes store up to ${DEFAULT_LIMITS.maxValueBytes} bytes, unless started with another --max-value-bytes.`,
      );
    }
    parts.push(part);
  }
  return Buffer.concat(parts);
}

/**
 * Reads a value that was piped to this command only, as in `date | kvctl put now`. Returns
 * undefined if standard input is empty, or if another process has already read from it.
 *
 * The second case matters in `while read key; do kvctl put "$key"; done < list`, where standard
 * input holds the rest of the list, which must not be stored as a value.
 */
export async function readPipedValue(maxBytes: number): Promise<Uint8Array | undefined> {
  const stats = fstatSync(0);
  // Standard input is a terminal or /dev/null. Node.js also opens /dev/null in place of a closed
  // standard input.
  if (stats.isCharacterDevice()) return undefined;
  // Both checks read /proc. Where that fails, assume that nobody else has read the input.
  if (tryOrUndefined(stats.isFile() ? isPartlyRead : isReadByShell)) return undefined;
  // The message for missing input is never needed, because the path `-` is given.
  const value = await readEntireInput(openInput('-', ''), maxBytes);
  return value.length === 0 ? undefined : value;
}

/**
 * Whether another process has already read from the file on standard input, so that its offset is
 * not 0. Throws on systems other than Linux.
 */
function isPartlyRead(): boolean {
  return !/^pos:\s*0$/m.test(readFileSync('/proc/self/fdinfo/0', 'utf8'));
}

/**
 * Whether the parent shell has read from the pipe on standard input, as the loop in `cat list |
 * while read key` does. Throws on systems other than Linux.
 *
 * The shell forks a subshell for such a loop. The subshell has the same command line as its parent,
 * and reads nothing but the pipe. If it has read any bytes (`rchar`), they therefore came from the
 * pipe.
 */
function isReadByShell(): boolean {
  const shellProcDir = `/proc/${process.ppid}`;
  const shellStatus = readFileSync(`${shellProcDir}/status`, 'utf8');
  const shellParentPid = /^PPid:\s*(\d+)$/m.exec(shellStatus)?.[1];
  return (
    readlinkSync(`${shellProcDir}/fd/0`) === readlinkSync('/proc/self/fd/0') &&
    readFileSync(`${shellProcDir}/cmdline`).equals(
      readFileSync(`/proc/${shellParentPid}/cmdline`),
    ) &&
    !/^rchar: 0$/m.test(readFileSync(`${shellProcDir}/io`, 'utf8'))
  );
}
