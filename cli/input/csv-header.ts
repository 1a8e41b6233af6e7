// Locates the header row of a CSV file for `kvctl import`, and detects the file's separator.

import { BrokenInput } from './broken-input.js';
import { printable } from '../output/byte-text.js';
import { CsvRow } from './csv-row.js';

export interface CsvHeader {
  readonly separator: string;
  /** Whether to trim cells. True if the header has white space around its names. */
  readonly isPadded: boolean;
  readonly columns: readonly string[];
  /**
   * Required fields that match a column only if case and surrounding white space are ignored, each
   * with the index of that column.
   */
  readonly aliases: readonly (readonly [field: string, column: number])[];
}

export interface CsvOptions {
  /** Fields that the header must have. */
  readonly fields: readonly string[];
  /** By default, the first of {@link SEPARATORS} that yields a header with all required fields. */
  readonly separator: string | undefined;
  /** Prints a message that tells the user which parts of the file are ignored. */
  readonly note: (text: string) => void;
}

const SEPARATORS: readonly string[] = [',', ';', '\t', '|'];
/** The search fails if it has found no header after this many lines. */
const HEADER_WITHIN = 100;
/** The maximum number of line breaks inside the quoted cells of a header. */
const MOST_BREAKS = 10;

/**
 * Finds the header, which is the first row that contains all required fields. Earlier lines, such
 * as titles, are skipped.
 */
export class CsvHeaderSearch {
  #separators: readonly string[];
  /** Whether a non-blank line was skipped. If so, the user is notified. */
  #hasPassed = false;
  /** The line with the most cells. If no header is found, the error shows it. */
  #widest: { readonly line: number; readonly cells: readonly string[] } | undefined;
  /** The text so far of a row whose quoted cell continues on the next line. */
  #open = '';
  #breaks = 0;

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
  take(number: number, text: string, lineBreak: string): CsvHeader | 'open' | 'fault' | undefined {
    // Excel reads the separator from a first line like "sep=;".
    const told = number === 1 ? /^sep=([,;\t|])[,;\t|]*$/i.exec(text)?.[1] : undefined;
    if (told !== undefined) {
      if (this.options.separator === undefined) this.#separators = [told];
      return undefined;
    }
    const heading = this.#open + text;
    let isOpen = false;
    for (const separator of this.#separators) {
      const row = new CsvRow(separator, true);
      const state = row.add(heading, '');
      if (state === 'open') isOpen = true;
      if (state !== 'ended') continue;
      const header = this.#headerOf(number, heading, row, separator);
      if (header !== undefined) return header;
    }
    if (isOpen) {
      this.#open = heading + lineBreak;
      return ++this.#breaks > MOST_BREAKS ? 'fault' : 'open';
    }
    this.giveUp();
    if (text.trim() !== '') this.#hasPassed = true;
    if (number > HEADER_WITHIN) this.#fail();
    return undefined;
  }

  /** Discards the lines of an incomplete row. */
  giveUp(): void {
    this.#open = '';
    this.#breaks = 0;
  }

  /** Call this if the input ends without a header. Throws unless all its lines were blank. */
  end(): void {
    if (this.#widest !== undefined) this.#fail();
  }

  /**
   * Returns the header that `row` defines, or undefined if it lacks a required field. Throws if its
   * column names are ambiguous.
   */
  #headerOf(line: number, text: string, row: CsvRow, separator: string): CsvHeader | undefined {
    const columns = row.cells;
    // Spreadsheets may add separators at the end of a line. They are not columns.
    for (let end = text.replace(/ +$/, ''); end.endsWith(separator); end = end.slice(0, -1)) {
      columns.pop();
    }
    if (columns.every((name) => name === '')) return undefined;
    if (this.#widest === undefined || this.#widest.cells.length < columns.length) {
      this.#widest = { line, cells: columns };
    }
    const aliases: [string, number][] = [];
    for (const field of this.options.fields) {
      if (columns.includes(field)) continue;
      const like = columns.flatMap((name, at) => (loose(name) === loose(field) ? [at] : []));
      if (like.length === 0) return undefined;
      if (like.length > 1) throw noColumn(line, `more than one column is like "${field}"`, columns);
      aliases.push([field, like[0] as number]);
    }
    const twice = columns.find((name, at) => columns.indexOf(name) !== at);
    if (twice !== undefined) {
      throw new BrokenInput(`line ${line}: the header names "${printable(twice)}" twice`);
    }
    const { note } = this.options;
    if (this.#hasPassed) note(`The header is line ${line}. The lines above it are ignored.`);
    if (row.hadPadding)
      note('Blanks around cells are removed, because the header has blanks around its names.');
    return { separator, isPadded: row.hadPadding, columns, aliases };
  }

  #fail(): never {
    const { line, cells } = this.#widest ?? { line: 1, cells: [] };
    const missing = this.options.fields.find(
      (field) => !cells.some((name) => loose(name) === loose(field)),
    );
    throw noColumn(line, `no column "${missing}"`, cells);
  }
}

function noColumn(line: number, problem: string, columns: readonly string[]): BrokenInput {
  const shown = columns.slice(0, 30).map((name) => printable(name).slice(0, 60));
  const more = columns.length > shown.length ? ', …' : '';
  return new BrokenInput(
    `line ${line}: ${problem}; the columns are: ${shown.join(', ')}${more}`,
    'Check the names of fields in --key and the other options. If the columns above are not split correctly, give --separator.',
  );
}

function loose(name: string): string {
  return name.trim().toLowerCase().normalize('NFC');
}
