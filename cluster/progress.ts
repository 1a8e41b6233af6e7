/** Moves the terminal's cursor to the start of the line, and erases the line. */
const CLEAR_LINE = '\r\u001B[2K';

/**
 * Shows progress on stderr while the local cluster script waits. On a terminal, it redraws a single
 * line. Otherwise it prints a new line for each change.
 */
export class WaitProgressLine {
  #lastLine = '';

  show(line: string): void {
    if (line === this.#lastLine) return;
    // A line that wraps could not be cleared.
    const truncated = line.slice(0, process.stderr.columns - 1);
    process.stderr.write(process.stderr.isTTY ? `${CLEAR_LINE}${truncated}` : `${line}\n`);
    this.#lastLine = line;
  }

  /** Clears the line. */
  [Symbol.dispose](): void {
    if (process.stderr.isTTY && this.#lastLine !== '') process.stderr.write(CLEAR_LINE);
  }
}
