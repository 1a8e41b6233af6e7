// Locates the header row of a CSV file for `kvctl import`, and detects the file's separator.

import { UnreadableInputError } from './unreadable-input-error.js';
import { printable } from '../output/byte-text.js';
import { CsvCells } from './csv-cells.js';

export interface CsvHeader {
  readonly separator: string;
  /** Whether to trim cells. True if the header has white space around its names. */
  readonly isPadded: boolean;
  readonly columns: readonly string[];
  /**
   * Required fields that match a column only if case and surrounding white space are ignored, each
   * with the index of that column. For the field `id` and the header `Name,ID`, it is `[['id',
   * 1]]`.
   */
  readonly aliases: readonly (readonly [field: string, column: number])[];
}

export interface CsvOptions {
  /** Fields that the header must have. */
  readonly fields: readonly string[];
  /** By default, the first of {@link SEPARATORS} that yields a header with all required fields. */
  readonly separator: string | undefined;
  /** The names of the columns, if the file has no header. */
  readonly columns?: readonly string[] | undefined;
  /** Whether a row may omit its last cells, which are then empty. */
  readonly padRows?: boolean | undefined;
  /** Prints a message that tells the user which parts of the file are ignored. */
  readonly note: (text: string) => void;
}

export const SEPARATORS: readonly string[] = [',', ';', '\t', '|'];
/** The search fails if it has found no header after this many lines. */
const MAX_LINES_BEFORE_HEADER = 100;
/** The maximum number of line breaks inside the quoted cells of a header. */
const MAX_HEADER_LINE_BREAKS = 10;

/**
 * Finds the header, which is the first row that contains all required fields. Earlier lines, such
 * as titles, are skipped.
 */
export class CsvHeaderSearch {
  #separators: readonly string[];
  /** Whether a non-blank line was skipped. If so, the user is notified. */
  #hasSkippedText = false;
  /** The line with the most cells. If no header is found, the error shows it. */
  #widestRow: { readonly line: number; readonly cells: readonly string[] } | undefined;
  /** The text so far of a row whose quoted cell continues on the next line. */
  #pendingText = '';
  #pendingLineBreaks = 0;

  constructor(private readonly options: CsvOptions) {
    this.#separators = options.separator === undefined ? SEPARATORS : [options.separator];
  }

  /**
   * Examines the next line of the file. Returns:
   *
   * - the header, if it ends on this line.
   * - `open` if a quoted cell continues on the next line.
   * - `fault` if a quoted cell has spanned too many lines.
   * - undefined if the line is not the header.
   */
  parseLine(
    lineNumber: number,
    text: string,
    lineBreak: string,
  ): CsvHeader | 'open' | 'fault' | undefined {
    const declaredSeparator = parseDeclaredSeparator(lineNumber, text);
    if (declaredSeparator !== undefined) {
      if (this.options.separator === undefined) this.#separators = [declaredSeparator];
      return undefined;
    }
    const rowText = this.#pendingText + text;
    // Try each separator. Cells are trimmed, and the whole row is parsed again from its start.
    let hasOpenQuote = false;
    for (const separator of this.#separators) {
      const row = new CsvCells(separator, /* isPadded */ true);
      const state = row.add(rowText, /* lineBreak */ '');
      if (state === 'open') hasOpenQuote = true;
      if (state !== 'ended') continue;
      const header = this.#tryBuildHeader(lineNumber, rowText, row, separator);
      if (header !== undefined) return header;
    }
    if (hasOpenQuote) {
      this.#pendingText = rowText + lineBreak;
      this.#pendingLineBreaks++;
      return this.#pendingLineBreaks > MAX_HEADER_LINE_BREAKS ? 'fault' : 'open';
    }
    this.discardPending();
    if (text.trim() !== '') this.#hasSkippedText = true;
    if (lineNumber > MAX_LINES_BEFORE_HEADER) this.#throwHeaderNotFound();
    return undefined;
  }

  /** Discards the lines of an incomplete row. */
  discardPending(): void {
    this.#pendingText = '';
    this.#pendingLineBreaks = 0;
  }

  /** Call this if the input ends without a header. Throws unless all its lines were blank. */
  end(): void {
    if (this.#widestRow !== undefined) this.#throwHeaderNotFound();
  }

  /**
   * Returns the header that `row` defines, or undefined if it lacks a required field. Throws if its
   * column names are ambiguous.
   */
  #tryBuildHeader(
    line: number,
    text: string,
    row: CsvCells,
    separator: string,
  ): CsvHeader | undefined {
    const columns = row.cells;
    // Spreadsheets may add separators at the end of a line. Drop the empty column after each of
    // them.
    for (
      let remainingText = text.replace(/ +$/, '');
      remainingText.endsWith(separator);
      remainingText = remainingText.slice(0, -1)
    ) {
      columns.pop();
    }
    if (columns.every((name) => name === '')) return undefined;
    if (this.#widestRow === undefined || this.#widestRow.cells.length < columns.length) {
      this.#widestRow = { line, cells: columns };
    }
    const aliases: [string, number][] = [];
    for (const field of this.options.fields) {
      if (columns.includes(field)) continue;
      const matches = columns.flatMap((name, index) =>
        normalizeName(name) === normalizeName(field) ? [index] : [],
      );
      if (matches.length === 0) return undefined;
      if (matches.length > 1)
        throw columnError(line, `more than one column matches "${field}"`, columns);
      aliases.push([field, matches[0] as number]);
    }
    const duplicate = columns.find((name, index) => columns.indexOf(name) !== index);
    if (duplicate !== undefined) {
      throw new UnreadableInputError(
        `line ${line}: the header names "${printable(duplicate)}" twice`,
      );
    }
    const { note } = this.options;
    if (this.#hasSkippedText) note(`The header is line ${line}. The lines above it are ignored.`);
    if (row.hadPadding)
      note('Spaces around cells are trimmed, because the header has spaces around its names.');
    return { separator, isPadded: row.hadPadding, columns, aliases };
  }

  #throwHeaderNotFound(): never {
    const { line, cells } = this.#widestRow ?? { line: 1, cells: [] };
    const missing = this.options.fields.find(
      (field) => !cells.some((name) => normalizeName(name) === normalizeName(field)),
    );
    throw columnError(line, `no column "${missing}"`, cells);
  }
}

/** Excel reads the separator from a first line like "sep=;". */
export function parseDeclaredSeparator(lineNumber: number, text: string): string | undefined {
  return lineNumber === 1 ? /^sep=([,;\t|])[,;\t|]*$/i.exec(text)?.[1] : undefined;
}

function columnError(
  line: number,
  problem: string,
  columns: readonly string[],
): UnreadableInputError {
  // Keep the message short: at most 30 names, of 60 characters each.
  const shown = columns.slice(0, 30).map((name) => printable(name).slice(0, 60));
  const more = columns.length > shown.length ? ', …' : '';
  return new UnreadableInputError(
    `line ${line}: ${problem}; the columns are: ${shown.join(', ')}${more}`,
    'Check the field names in --key and the other options. If the columns above are not split correctly, specify --separator. If the file has no header, name its columns, as in --columns id,name.',
  );
}

export function normalizeName(name: string): string {
  return name.trim().toLowerCase().normalize('NFC');
}
