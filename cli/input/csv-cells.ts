const QUOTE = '"';

/**
 * Parses one row of a CSV file into cells. A quoted cell may span lines, so the caller adds lines
 * until the row ends. Within quotes, `""` stands for one quote.
 */
export class CsvCells {
  readonly cells: string[] = [];
  /**
   * Whether any cell had white space around it, outside quotes. It is detected only with
   * `isPadded`.
   */
  hadPadding = false;
  /** The text so far of the current quoted cell, or undefined outside quotes. */
  #quotedText: string | undefined;

  /** If `isPadded` is true, white space around cells is removed, unless it is inside quotes. */
  constructor(
    private readonly separator: string,
    private readonly isPadded: boolean,
  ) {}

  /**
   * Parses the next line of the row. Returns `ended` if the row is complete, `open` if a quoted
   * cell continues on the next line, and `fault` if the row is malformed.
   *
   * A quote opens a quoted cell only at the beginning of a cell, so `5" pipe` is plain text. The
   * cell must end after its closing quote. Otherwise the row is malformed, because it is unclear
   * which quote should close the cell.
   */
  add(line: string, lineBreak: string): 'open' | 'ended' | 'fault' {
    let position = 0;
    // Each iteration reads one unquoted cell, or a quoted cell up to its next quote.
    for (;;) {
      if (this.#quotedText === undefined) {
        const start = this.isPadded ? this.#skipBlanks(line, position) : position;
        if (line[start] !== QUOTE) {
          const end = line.indexOf(this.separator, position);
          this.#addUnquotedCell(end === -1 ? line.slice(position) : line.slice(position, end));
          if (end === -1) return 'ended';
          position = end + 1;
          continue;
        }
        if (start > position) this.hadPadding = true;
        this.#quotedText = '';
        position = start + 1;
      }
      const quoteIndex = line.indexOf(QUOTE, position);
      if (quoteIndex === -1) {
        this.#quotedText += line.slice(position) + lineBreak;
        return 'open';
      }
      this.#quotedText += line.slice(position, quoteIndex);
      if (line[quoteIndex + 1] === QUOTE) {
        this.#quotedText += QUOTE;
        position = quoteIndex + 2;
        continue;
      }
      // This quote closes the cell, so only a separator or the end of the line may follow.
      const end = this.#skipBlanks(line, quoteIndex + 1);
      if (end < line.length && line[end] !== this.separator) return 'fault';
      this.cells.push(this.#quotedText);
      this.#quotedText = undefined;
      if (end === line.length) return 'ended';
      position = end + 1;
    }
  }

  #addUnquotedCell(text: string): void {
    const cell = this.isPadded ? text.trim() : text;
    if (cell.length < text.length) this.hadPadding = true;
    this.cells.push(cell);
  }

  /** Returns the position after any spaces and tabs. It stops at a tab that is the separator. */
  #skipBlanks(line: string, from: number): number {
    let position = from;
    while ((line[position] === ' ' || line[position] === '\t') && line[position] !== this.separator)
      position++;
    return position;
  }
}
