import { buildGivenHeader } from './csv-columns.js';
import {
  CsvHeaderSearch,
  parseDeclaredSeparator,
  type CsvHeader,
  type CsvOptions,
} from './csv-header.js';
import { CsvCells } from './csv-cells.js';
import type { TextLine } from './line-splitter.js';
import type { LineRecordParser, LineParseResult } from './record-assembler.js';

/**
 * Parses the lines of a CSV file for `kvctl import`. It finds the header first, and then turns each
 * row into an object that maps column names to strings. Blank rows are skipped, unless their cells
 * are quoted.
 */
export class CsvRows implements LineRecordParser {
  readonly #headerSearch: CsvHeaderSearch;
  #header: CsvHeader | undefined;
  /** A row that continues on the next line. */
  #pendingRow: CsvCells | undefined;
  /** The separator from the options or a line like "sep=;", for a file without a header. */
  #separator: string | undefined;
  /** Whether a quoted cell had no proper end. Any later line may then be a part of that cell. */
  #hasBrokenQuote = false;

  constructor(private readonly options: CsvOptions) {
    this.#separator = options.separator;
    this.#headerSearch = new CsvHeaderSearch(options);
  }

  /**
   * Parses the next line of the file. Returns one of:
   *
   * - `{ value, json }`: the record that ends on this line.
   * - `'nothing'`: the line is blank, is the header, or is above the header.
   * - `'open'`: a quoted cell continues on the next line.
   * - `{ problem }`: the row has the wrong number of cells. All its lines are rejected.
   * - `{ fault }`: a quote is not closed properly. Only the row's first line is rejected. The later
   *   lines may be rows of their own, so the caller parses them again.
   */
  parseLine({ number, text, lineBreak }: TextLine): LineParseResult {
    const { columns } = this.options;
    // With `--columns`, the file has no header. Its first row reveals the separator, and is then
    // parsed as data below.
    if (this.#header === undefined && columns !== undefined) {
      const declaredSeparator = parseDeclaredSeparator(number, text);
      this.#separator ??= declaredSeparator;
      if (declaredSeparator !== undefined || BLANK_ROW.test(text)) return 'nothing';
      const options = { ...this.options, separator: this.#separator };
      this.#header = buildGivenHeader(columns, options, number, text);
    }
    if (this.#header === undefined) {
      const found = this.#headerSearch.parseLine(number, text, lineBreak);
      if (found === 'open') return 'open';
      if (found === 'fault') return { fault: this.discardPending() };
      // `found` is undefined for a line above the header, so the search then continues.
      this.#header = found;
      return 'nothing';
    }
    const header = this.#header;
    // Fast path: a line without quotes can simply be split at the separator.
    if (this.#pendingRow === undefined && !text.includes('"')) {
      const cells = text.split(header.separator);
      if (cells.every((cell) => cell.trim() === '')) return 'nothing';
      const trimmed = header.isPadded ? cells.map((cell) => cell.trim()) : cells;
      return this.#finishRow(header, trimmed, lineBreak);
    }
    const row = (this.#pendingRow ??= new CsvCells(header.separator, header.isPadded));
    const state = row.add(text, lineBreak);
    if (state === 'open') return 'open';
    if (state === 'fault') return { fault: this.discardPending() };
    this.#pendingRow = undefined;
    return this.#finishRow(header, row.cells, lineBreak);
  }

  /** Discards the incomplete row. Returns the end of an error message that begins "line N". */
  discardPending(): string {
    this.#pendingRow = undefined;
    if (this.#header === undefined) this.#headerSearch.discardPending();
    else this.#hasBrokenQuote = true;
    return 'is not CSV: a quoted cell has no closing quote';
  }

  /** Called at the end of the input. Throws if the file has text, but no header. */
  end(): void {
    if (this.#header === undefined) this.#headerSearch.end();
  }

  #finishRow(header: CsvHeader, cells: string[], lineBreak: string): LineParseResult {
    const { length } = header.columns;
    // Spreadsheets may add separators at the end of a line. They are not cells.
    while (cells.length > length && cells.at(-1) === '') cells.pop();
    if (cells.length === length) return buildRecord(header, cells);
    const rejectionDetail = cells.length > length ? '' : this.#explainShortRow(lineBreak);
    if (rejectionDetail === undefined) return buildRecord(header, cells);
    const count = cells.length === 1 ? '1 cell' : `${cells.length} cells`;
    const source = this.options.columns === undefined ? 'the header' : '--columns';
    return { problem: `is not CSV: ${count}, where ${source} has ${length}${rejectionDetail}` };
  }

  /**
   * Returns the end of the message that rejects a short row, or undefined if it is accepted. An
   * empty `lineBreak` means that the input ends in this row.
   */
  #explainShortRow(lineBreak: string): string | undefined {
    if (this.#hasBrokenQuote)
      return '; it may be a part of the unclosed quoted cell above, so correct that first';
    if (this.options.padRows !== true)
      return `; ${lineBreak === '' ? 'the file may be truncated, but ' : ''}if rows omit their empty last cells, give --pad-rows`;
    if (lineBreak !== '') return undefined;
    return '; the file may be truncated. If it is complete, end it with a line break';
  }
}

const BLANK_ROW = /^[\s,;|]*$/;

/**
 * The prototype of all records. With `Object.prototype`, a column named `__proto__` would set the
 * record's prototype. So records inherit from this empty object. Giving the records themselves a
 * null prototype would also work, but is three times slower.
 */
const EMPTY_PROTOTYPE = Object.create(null) as object;

/** Cells that are missing at the end of the row are empty. */
function buildRecord({ columns, aliases }: CsvHeader, cells: readonly string[]): LineParseResult {
  const record = Object.create(EMPTY_PROTOTYPE) as Record<string, string>;
  for (let index = 0; index < columns.length; index++)
    record[columns[index] as string] = cells[index] ?? '';
  const json = JSON.stringify(record);
  // An alias is a required field whose column is spelled differently, such as `id` for `ID`.
  // Aliases are added after serializing, so that the JSON has only the file's own column names.
  for (const [field, column] of aliases) record[field] = cells[column] ?? '';
  return { value: record, json };
}
