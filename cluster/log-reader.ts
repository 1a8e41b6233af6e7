// Implements `npm run cluster -- logs`: reads the JSON log files of the local nodes, formats them,
// and merges them in time order.

import { closeSync, openSync, readSync, statSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { writeData } from '../cli/output/output.js';
import { logFile, selectNodeSpecs } from './state/layout.js';
import { requireState, type ClusterContext } from './state/context.js';
import { parseJsonFields } from '../src/client/api/codecs/codec.js';

export interface LogLine {
  /** ISO 8601 in UTC. A line without a time, as in a stack trace, gets the previous line's time. */
  readonly time: string;
  readonly text: string;
}

/** At most this much of the end of a log is read. */
const TAIL_BYTES = 4 * 1024 * 1024;
const NEWLINE = 0x0a;

/** Reads and formats the log of one node incrementally, as the file grows. */
export class LogReader {
  #offset: number;
  /** Whether reading starts in the middle of a line, which is then skipped. */
  #startsMidLine: boolean;
  /** The beginning of a line whose end is not written yet. */
  #partialLine: Buffer = Buffer.alloc(0);
  #lastTime = '';

  /** Starts at `fromByte`, but at most {@link TAIL_BYTES} before the end. */
  constructor(
    private readonly nodeId: string,
    private readonly file: string,
    fromByte = 0,
  ) {
    const earliest = readFileSize(file) - TAIL_BYTES;
    this.#offset = Math.max(fromByte, earliest);
    this.#startsMidLine = earliest > fromByte;
  }

  /** The complete lines since the last call. A log that has shrunk is read again from its start. */
  read(): LogLine[] {
    const size = readFileSize(this.file);
    if (size < this.#offset) {
      this.#offset = 0;
      this.#partialLine = Buffer.alloc(0);
    }
    if (size === this.#offset) return [];
    const bytes = Buffer.concat([this.#partialLine, readRange(this.file, this.#offset, size)]);
    this.#offset = size;
    const end = bytes.lastIndexOf(NEWLINE) + 1;
    this.#partialLine = bytes.subarray(end);
    if (end === 0) return [];
    const lines = bytes.toString('utf8', 0, end - 1).split('\n');
    if (this.#startsMidLine) {
      lines.shift();
      this.#startsMidLine = false;
    }
    return lines.map((line) => {
      const formatted = formatLogLine(this.nodeId, line);
      this.#lastTime = formatted.time || this.#lastTime;
      return { time: this.#lastTime, text: formatted.text };
    });
  }
}

/**
 * Formats a JSON line as `12:00:01.250Z n1 warn message field="value"`. Other lines only get the
 * node id as a prefix.
 */
export function formatLogLine(nodeId: string, line: string): LogLine {
  const entry = parseJsonFields<Record<string, unknown>>(Buffer.from(line));
  if (!('time' in entry && 'msg' in entry)) return { time: '', text: `${nodeId} ${line}` };
  const { level, time, node: _node, msg, ...fields } = entry;
  const details = Object.entries(fields).map(([key, value]) => ` ${key}=${JSON.stringify(value)}`);
  const clock = String(time).slice('2000-01-01T'.length);
  const text = `${clock} ${nodeId} ${String(level).padEnd(5)} ${String(msg)}${details.join('')}`;
  return { time: String(time), text };
}

/** Sorts by time. Lines of the same millisecond keep the order of `logs`. */
export function mergeLogs(logs: readonly (readonly LogLine[])[]): LogLine[] {
  return logs.flat().sort((a, b) => (a.time < b.time ? -1 : a.time > b.time ? 1 : 0));
}

function readFileSize(file: string): number {
  return statSync(file, { throwIfNoEntry: false })?.size ?? 0;
}

function readRange(file: string, from: number, to: number): Buffer {
  const bytes = Buffer.alloc(to - from);
  const handle = openSync(file, 'r');
  try {
    return bytes.subarray(0, readSync(handle, bytes, 0, bytes.length, from));
  } finally {
    closeSync(handle);
  }
}

const POLL_INTERVAL_MS = 200;

export interface LogOptions {
  /** How many of the last lines to show, counted over all logs. */
  readonly lines: number;
  /** Whether to keep printing new lines, until the process is ended. */
  readonly follow?: true;
}

/** Prints the logs of the given nodes, or of all, merged by time. */
export async function showLogs(
  context: ClusterContext,
  ids: readonly string[],
  { lines, follow }: LogOptions,
): Promise<void> {
  const readers = selectNodeSpecs(requireState(context), ids).map(
    ({ id }) => new LogReader(id, logFile(context.stateFolder, id)),
  );
  const readAll = (): LogLine[] => mergeLogs(readers.map((reader) => reader.read()));
  const existingLines = readAll();
  await print(existingLines.slice(Math.max(0, existingLines.length - lines)));
  if (!follow) return;
  for (;;) {
    await sleep(POLL_INTERVAL_MS);
    await print(readAll());
  }
}

async function print(lines: readonly LogLine[]): Promise<void> {
  await writeData(lines.map(({ text }) => `${text}\n`).join(''));
}
