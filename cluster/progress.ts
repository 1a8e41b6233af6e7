/**
 * Shows progress on stderr while the local cluster script waits. On a terminal, it redraws a single
 * line. Otherwise it prints a new line for each change.
 */
export class WaitProgressLine {
  #shown = '';

  show(line: string): void {
    if (line === this.#shown) return;
    // A line that wraps could not be cleared.
    const truncated = line.slice(0, process.stderr.columns - 1);
    process.stderr.write(process.stderr.isTTY ? `\r\u001B[2K${truncated}` : `${line}\n`);
    this.#shown = line;
  }

  /** Clears the line. */
  [Symbol.dispose](): void {
    if (process.stderr.isTTY && this.#shown !== '') process.stderr.write('\r\u001B[2K');
  }
}
