// Turns the lines of an input file into records, for commands such as `kvctl import`. Here, a
// record is one CSV row or one JSON value. A format-specific parser handles the syntax, and this
// module handles recovery from malformed records.

import type { TextLine } from './line-splitter.js';

/** Where a record is in the input. */
export interface RecordPosition {
  /** The line on which the record begins, from 1. */
  readonly line: number;
  /** The offset of the record's end, in bytes. */
  readonly endByte: number;
}

/**
 * A valid record, or the text of an invalid one with the reason why it was rejected. `json` is the
 * record as compact JSON, with all digits of its numbers. `isLeased` marks a key from an etcd
 * export that was attached to a lease.
 */
export type InputRecord = RecordPosition &
  (
    | { readonly value: unknown; readonly json: string; readonly isLeased?: boolean }
    | { readonly problem: string; readonly text: string }
  );

export type RecordBatches = AsyncIterable<readonly InputRecord[]>;

/** The result of passing one line to a {@link LineRecordParser}. */
export type LineParseResult =
  /** The line contains no record. */
  | 'nothing'
  /** The record continues on the next line. */
  | 'open'
  /**
   * The record ends on this line. `rest` is the text after it, which must be parsed as a separate
   * line.
   */
  | { readonly value: unknown; readonly json: string; readonly rest?: string }
  /** The record is invalid, but its end is known: this line. All of its lines are rejected. */
  | { readonly problem: string }
  /**
   * A syntax error makes the record's end unknown. Only its first line is rejected, and the later
   * lines are parsed again.
   */
  | { readonly fault: string };

/**
 * The maximum size of a multi-line record, whose lines are buffered until it ends. This is more
 * than twice the largest value that a node can store, because escaped quotes can double the size of
 * a CSV record.
 */
const MAX_MULTILINE_RECORD_BYTES = 4.5 * 1024 * 1024;

/** A stateful parser for a line-based format: CSV or JSON Lines. */
export interface LineRecordParser {
  parseLine(line: TextLine): LineParseResult;
  /** Discards the incomplete record, and returns a description of what is wrong with it. */
  discardPending(): string;
  /**
   * Continues the incomplete record without keeping its text. If the record ends on this line,
   * `rest` is the text after it.
   */
  skipLine?(line: TextLine): 'open' | 'fault' | { readonly rest: string };
  /** Called at the end of the input. */
  end?(): void;
}

/**
 * Assembles records from lines. Most records are one line, and some span several.
 *
 * An unclosed quote or bracket would pull all following lines into one record, and all of them
 * would be lost. An incomplete record is therefore abandoned at its first syntax error, at the end
 * of the input, or when it grows too long. Only its first line is rejected, and the other lines are
 * parsed again. A JSON value that is only too long is skipped to its end instead, or the objects
 * inside it would become records.
 */
export class RecordAssembler {
  /** The lines so far of an incomplete record. */
  #pendingLines: TextLine[] = [];
  /** A stack of lines to parse again before any new line. */
  readonly #linesToReparse: TextLine[] = [];
  /**
   * The latest non-blank line of a record that is being skipped because it is too long. If that
   * record turns out to be truncated, this line may begin the next record, so it is parsed again.
   */
  #lastSkipped: TextLine | undefined;

  constructor(
    private readonly parser: LineRecordParser,
    private readonly maxBytes = MAX_MULTILINE_RECORD_BYTES,
  ) {}

  /** Consumes the next lines, and returns the valid and rejected records that they complete. */
  push(lines: readonly TextLine[]): InputRecord[] {
    const records: InputRecord[] = [];
    for (const line of lines) {
      this.#processLine(line, records);
      this.#reparseLines(records);
    }
    return records;
  }

  /**
   * Call this at the end of the input. Rejects any incomplete record, and returns the last records.
   */
  end(): InputRecord[] {
    const records: InputRecord[] = [];
    while (this.#pendingLines.length > 0 || this.#lastSkipped !== undefined) {
      if (this.#lastSkipped === undefined)
        this.#rejectFirstLine(this.parser.discardPending(), records);
      else this.#stopSkipping(this.#lastSkipped);
      this.#reparseLines(records);
    }
    this.parser.end?.();
    return records;
  }

  #reparseLines(records: InputRecord[]): void {
    while (this.#linesToReparse.length > 0) {
      this.#processLine(this.#linesToReparse.pop() as TextLine, records);
    }
  }

  #processLine(line: TextLine, records: InputRecord[]): void {
    if (this.#lastSkipped !== undefined) return this.#skipLine(line, this.#lastSkipped);
    // The first line of the current record. It is this line if no record is incomplete.
    const firstLine = this.#pendingLines[0] ?? line;
    // `line.problem` is set if the line is too long or is not UTF-8. If the line continues a
    // record, that record is rejected now, and the line is rejected when it is parsed again.
    if (line.problem !== undefined) {
      const fault = firstLine === line ? line.problem : this.parser.discardPending();
      this.#pendingLines.push(line);
      this.#rejectFirstLine(fault, records);
      return;
    }
    const result = this.parser.parseLine(line);
    if (result === 'nothing') return;
    if (result === 'open') {
      this.#pendingLines.push(line);
      if (line.endByte - firstLine.endByte > this.maxBytes) this.#rejectAsTooLong(records);
      return;
    }
    if ('fault' in result) {
      this.#pendingLines.push(line);
      this.#rejectFirstLine(result.fault, records);
      return;
    }
    // The record ends on this line.
    const { endByte } = line;
    if ('problem' in result) {
      const text = [...this.#pendingLines, line]
        .map((recordLine) => recordLine.text + recordLine.lineBreak)
        .join('');
      records.push({
        line: firstLine.number,
        endByte,
        problem: result.problem,
        text: text.trimEnd(),
      });
    } else {
      records.push({ line: firstLine.number, endByte, value: result.value, json: result.json });
      if (result.rest !== undefined) this.#linesToReparse.push({ ...line, text: result.rest });
    }
    if (this.#pendingLines.length > 0) this.#pendingLines = [];
  }

  /**
   * A parser with `skipLine` (JSON) then skips to the record's end. With any other (CSV), the
   * record's later lines are parsed again.
   */
  #rejectAsTooLong(records: InputRecord[]): void {
    const problem = `does not end within ${this.maxBytes} bytes`;
    if (this.parser.skipLine === undefined)
      return this.#rejectFirstLine(`${this.parser.discardPending()}; it ${problem}`, records);
    // Removes all pending lines but the first, so that they are not parsed again.
    this.#lastSkipped = this.#pendingLines.splice(1).at(-1);
    this.#rejectFirstLine(`begins a value that ${problem}`, records);
  }

  #skipLine(line: TextLine, previous: TextLine): void {
    const result = (line.problem === undefined && this.parser.skipLine?.(line)) || 'fault';
    if (result === 'fault') this.#stopSkipping(previous, line);
    else if (result !== 'open') this.#stopSkipping({ ...line, text: result.rest });
    else if (line.text.trim() !== '') this.#lastSkipped = line;
  }

  /** Ends the skipping of a record, and schedules `nextLines` to be parsed as new input. */
  #stopSkipping(...nextLines: TextLine[]): void {
    this.parser.discardPending();
    this.#lastSkipped = undefined;
    this.#linesToReparse.push(...nextLines.reverse());
  }

  /** Rejects the first pending line, and schedules the other pending lines to be parsed again. */
  #rejectFirstLine(problem: string, records: InputRecord[]): void {
    const [first, ...others] = this.#pendingLines as [TextLine, ...TextLine[]];
    records.push({ line: first.number, endByte: first.endByte, problem, text: first.text });
    this.#pendingLines = [];
    for (const line of others.reverse()) this.#linesToReparse.push(line);
  }
}
