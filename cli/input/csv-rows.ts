// Reads the rows of a CSV file for `kvctl import`, as objects that map column names to strings.

import { CsvError, Parser } from 'csv-parse';
import { formatItems } from '../output/format.js';
import {
  checkClosingQuotes,
  DIALECT,
  findColumns,
  findHeader,
  MAX_LINES_ABOVE,
} from './csv-header.js';
import type { CsvHeader, CsvOptions } from './csv-header.js';
import type { InputRecord, RecordBatches } from './input-record.js';
import { countLineBreaks, prepend, readAhead } from './text-encoding.js';
import { UnreadableInputError } from './unreadable-input-error.js';

/** Bounds memory use. Escaped quotes can double the size of the largest value that a node stores. */
const MAX_ROW_BYTES = 4.5 * 1024 * 1024;

/** With this prototype, a column may be named `__proto__`. A null one is three times slower. */
const EMPTY_PROTOTYPE = Object.create(null) as object;

const toLines = (head: string[]) => head.join('').split(/(?<=\n|\r(?!\n))/);

export async function* readCsv(
  input: AsyncIterable<string>,
  options: CsvOptions,
  note: (text: string) => void,
): RecordBatches {
  const { head, rest } = await readAhead(input, (soFar) => {
    if (soFar.join('').length > MAX_ROW_BYTES) return true;
    // The last line may be incomplete.
    const lines = toLines([...soFar, '.']).slice(0, -1);
    const found = findHeader(lines, options);
    return found instanceof Error ? lines.length > 2 * MAX_LINES_ABOVE : found !== undefined;
  });
  const lines = toLines(head);
  const header = findHeader(lines, options);
  if (header instanceof Error) throw header;
  if (header === undefined && head.join('').length <= MAX_ROW_BYTES) return;
  if (header === undefined) throw new UnreadableInputError('the input begins with no CSV row');
  if (header.note) note(header.note);
  const above = lines.splice(0, header.linesAbove).join('');
  yield* readRows(prepend([lines.join('')], rest), Buffer.byteLength(above), header, options);
}

/** `chunks` begin at the header, or else at the first row, which is at the offset `firstByte`. */
async function* readRows(
  chunks: AsyncIterable<string>,
  firstByte: number,
  header: CsvHeader,
  options: CsvOptions,
): RecordBatches {
  const toRecord = createRowConverter(header, options);
  const records: InputRecord[] = [];
  // `bytes` holds the text from the offset `base` on. The next row is at `offset`, and on `line`.
  let [bytes, base, offset, line] = [Buffer.alloc(0), 0, 0, header.linesAbove + 1];
  const unclosed = (detail: string) =>
    new UnreadableInputError(
      `line ${line}: a quoted cell of this row has no closing quote ${detail}`,
      'Close the quote, and double each quote inside the cell. The file may also be truncated.',
    );
  const onRow = (cells: string[], { bytes: end }: { bytes: number }): undefined => {
    const text = bytes.toString('utf8', offset - base, end - base);
    if (!checkClosingQuotes(cells, text)) throw unclosed('at its end');
    const isHeader = offset === 0 && options.columns === undefined;
    const isBlank = cells.every((cell) => cell.trim() === '') && !text.includes('"');
    if (!isHeader && !isBlank) records.push(toRecord(cells, text, line, firstByte + end));
    line += countLineBreaks(text);
    offset = end;
  };
  const { separator: delimiter, isPadded: trim } = header;
  const dialect = { ...DIALECT, delimiter, trim, relax_column_count: true };
  // Errors arrive through the callbacks of `write` and `end`.
  const parser = new Parser({ ...dialect, on_record: onRow }).on('error', () => {});
  async function* settle(send: (done: (error?: Error | null) => void) => void): RecordBatches {
    const error = await new Promise(send);
    yield records.splice(0);
    if (error) throw error instanceof CsvError ? unclosed('at its end') : error;
  }
  for await (const chunk of chunks) {
    const added = Buffer.from(chunk);
    [bytes, base] = [Buffer.concat([bytes.subarray(offset - base), added]), offset];
    yield* settle((done) => parser.write(added, done));
    if (base + bytes.length - offset > MAX_ROW_BYTES)
      throw unclosed(`within ${MAX_ROW_BYTES} bytes, or the row is longer than that`);
  }
  yield* settle((done) => parser.end(done));
}

function createRowConverter({ columns }: CsvHeader, { fields, padRows, ...given }: CsvOptions) {
  const expected = `where ${given.columns ? '--columns' : 'the header'} has ${columns.length}`;
  // An alias is a required field whose column is spelled differently, such as `id` for `ID`.
  const aliases = fields
    .filter((field) => !columns.includes(field))
    .map((field) => [field, findColumns(columns, field)[0] as string] as const);
  return (cells: string[], text: string, line: number, endByte: number): InputRecord => {
    // Spreadsheets may add separators at the end of a line. They are not cells.
    while (cells.length > columns.length && cells.at(-1) === '') cells.pop();
    const advice = cells.length < columns.length ? explainShortRow(text, padRows) : '';
    if (cells.length !== columns.length && advice !== undefined) {
      const problem = `is not CSV: ${formatItems(cells.length, 'cell')}, ${expected}${advice}`;
      return { line, endByte, problem, text: text.trimEnd() };
    }
    const row = Object.create(EMPTY_PROTOTYPE) as Record<string, string | undefined>;
    for (let index = 0; index < columns.length; index++)
      row[columns[index] as string] = cells[index] ?? '';
    // The JSON has only the file's own column names.
    const value = aliases.length === 0 ? row : { ...row };
    for (const [field, column] of aliases) value[field] = row[column];
    return { line, endByte, text, value, toJson: () => JSON.stringify(row) };
  };
}

/** Returns the end of the message that rejects a short row, or undefined if it is accepted. */
function explainShortRow(text: string, padRows: boolean | undefined): string | undefined {
  const cut = /[\r\n]$/.test(text) ? '' : '; the file may be truncated';
  if (!padRows) return `${cut}; if rows omit their empty last cells, give --pad-rows`;
  return cut === '' ? undefined : `${cut}. If it is complete, end it with a line break`;
}
