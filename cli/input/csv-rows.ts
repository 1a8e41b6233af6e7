import { CsvHeaderSearch, type CsvHeader, type CsvOptions } from './csv-header.js';
import { CsvRow } from './csv-row.js';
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
  #pendingRow: CsvRow | undefined;

  constructor(options: CsvOptions) {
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
      return buildRecord(header, header.isPadded ? cells.map((cell) => cell.trim()) : cells);
    }
    const row = (this.#pendingRow ??= new CsvRow(header.separator, header.isPadded));
    const state = row.add(text, lineBreak);
    if (state === 'open') return 'open';
    if (state === 'fault') return { fault: this.discardPending() };
    this.#pendingRow = undefined;
    return buildRecord(header, row.cells);
  }

  /** Discards the incomplete row. Returns the end of an error message that begins "line N". */
  discardPending(): string {
    this.#pendingRow = undefined;
    if (this.#header === undefined) this.#headerSearch.discardPending();
    return 'is not CSV: a quoted cell has no closing quote';
  }

  /** Called at the end of the input. Throws if the file has text, but no header. */
  end(): void {
    if (this.#header === undefined) this.#headerSearch.end();
  }
}

/**
 * The prototype of all records. With `Object.prototype`, a column named `__proto__` would set the
 * record's prototype. So records inherit from this empty object. Giving the records themselves a
 * null prototype would also work, but is three times slower.
 */
const EMPTY_PROTOTYPE = Object.create(null) as object;

function buildRecord({ columns, aliases }: CsvHeader, cells: string[]): LineParseResult {
  // Spreadsheets may add separators at the end of a line. They are not cells.
  while (cells.length > columns.length && cells.at(-1) === '') cells.pop();
  if (cells.length !== columns.length) {
    const count = cells.length === 1 ? '1 cell' : `${cells.length} cells`;
    return { problem: `is not CSV: ${count}, where the header has ${columns.length}` };
  }
  const record = Object.create(EMPTY_PROTOTYPE) as Record<string, string>;
  for (let index = 0; index < columns.length; index++)
    record[columns[index] as string] = cells[index] as string;
  const json = JSON.stringify(record);
  // An alias is a required field whose column is spelled differently, such as `id` for `ID`.
  // Aliases are added after serializing, so that the JSON has only the file's own column names.
  for (const [field, column] of aliases) record[field] = cells[column] as string;
  return { value: record, json };
}
