import { writeSync } from 'node:fs';
import { pino } from 'pino';
import type { Log } from '../../src/io/ports/log.js';
import type { NodeConfig } from '../../src/node/settings.js';

/**
 * How much of the log is buffered while it cannot be written. Later lines are dropped and counted.
 */
const MAX_BUFFERED_BYTES = 256 * 1024;
const RETRY_MS = 1_000;

const STDERR = 2;

/**
 * Creates the log that a node or a gateway writes to stderr. The log may be on a disk that is full
 * or has just failed, and its reader may hang. None of this may stop the node, so no logging call
 * throws or blocks.
 */
export function createNodeLog({
  node,
  logLevel,
  logFormat,
}: Pick<NodeConfig, 'logLevel' | 'logFormat'> & { readonly node?: string }): Log {
  const output = new LogOutput(
    (bytes) => writeSync(STDERR, bytes),
    (lines, reason) => {
      log.warn(
        { event: 'log.lost', lines, reason },
        `${lines} lines of this log are missing here: ${reason}`,
      );
    },
  );
  const log = pino(
    {
      level: logLevel,
      base: { node },
      timestamp: pino.stdTimeFunctions.isoTime,
      formatters: { level: (label) => ({ level: label }) },
    },
    { write: (line) => output.write(logFormat === 'json' ? line : formatPrettyLine(line)) },
  );
  // `always` logs at level info, even if the configured level would filter that out.
  const unfiltered = log.child({}, { level: 'info' });
  return Object.assign(log, { always: unfiltered.info.bind(unfiltered) });
}

/**
 * Writes each line immediately if possible. Otherwise it buffers the rest, and retries at the next
 * line and every second. If a full disk has accepted half a line, the other half therefore follows
 * once there is space.
 */
export class LogOutput {
  #buffered = Buffer.alloc(0);
  #droppedLines = 0;
  #lastFailureReason = '';
  #retryTimer: NodeJS.Timeout | undefined;

  /**
   * `writeBytes` returns how many bytes it has written, or throws. `onLost` is called with the
   * number of dropped lines and the reason, once lines can be written again.
   */
  constructor(
    private readonly writeBytes: (bytes: Uint8Array) => number,
    private readonly onLost: (lines: number, reason: string) => void,
  ) {}

  write(line: string): void {
    this.#flush();
    const bytes = Buffer.from(line);
    const isFull = this.#buffered.length + bytes.length > MAX_BUFFERED_BYTES;
    // After the first dropped line, all others are dropped too until the buffer has been written.
    // This leaves a single gap, and the warning about it appears exactly there.
    if (isFull || this.#droppedLines > 0) this.#droppedLines += 1;
    else this.#buffered = Buffer.concat([this.#buffered, bytes]);
    this.#flush();
  }

  #flush(): void {
    try {
      while (this.#buffered.length > 0) {
        this.#buffered = this.#buffered.subarray(this.writeBytes(this.#buffered));
      }
    } catch (error) {
      const { code, message } = error as NodeJS.ErrnoException;
      this.#lastFailureReason = code === 'EAGAIN' ? 'the reader of the log was too slow' : message;
      this.#retryTimer ??= setInterval(() => this.#flush(), RETRY_MS).unref();
      return;
    }
    clearInterval(this.#retryTimer);
    this.#retryTimer = undefined;
    const lost = this.#droppedLines;
    this.#droppedLines = 0;
    if (lost > 0) this.onLost(lost, this.#lastFailureReason);
  }
}

function formatPrettyLine(line: string): string {
  const { level, time, node, msg, ...fields } = JSON.parse(line) as Record<string, unknown>;
  const rest = Object.entries(fields)
    .map(([key, value]) => ` ${key}=${JSON.stringify(value)}`)
    .join('');
  return `${String(time)} ${String(level).padEnd(5)} ${String(node)} ${String(msg)}${rest}\n`;
}
