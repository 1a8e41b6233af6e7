/** Progress on stderr. On a terminal, one line is redrawn. Otherwise each change prints a line. */
export class WaitingLine {
  #shown = '';

  show(line: string): void {
    if (line === this.#shown) return;
    // A line that wraps could not be cleared.
    const fitting = line.slice(0, process.stderr.columns - 1);
    process.stderr.write(process.stderr.isTTY ? `\r\u001B[2K${fitting}` : `${line}\n`);
    this.#shown = line;
  }

  /** Clears the line. */
  [Symbol.dispose](): void {
    if (process.stderr.isTTY && this.#shown !== '') process.stderr.write('\r\u001B[2K');
  }
}
