// Stands in for the header of a CSV file that has none, for `kvctl import --columns`.

import { normalizeName, SEPARATORS, type CsvHeader, type CsvOptions } from './csv-header.js';
import { CsvCells } from './csv-cells.js';
import { UnreadableInputError } from './unreadable-input-error.js';

/**
 * Builds the header from the given names and the file's first row, which is line `line`. Throws
 * unless exactly one separator fits that row, or if the row is itself a header. `padRows`
 * (`--pad-rows`) allows rows to omit their last cells.
 */
export function buildGivenHeader(
  columns: readonly string[],
  { separator: givenSeparator, padRows, note }: CsvOptions,
  line: number,
  text: string,
): CsvHeader {
  const separator = givenSeparator ?? findSeparator(columns.length, padRows === true, line, text);
  const row = new CsvCells(separator, /* isPadded */ true);
  row.add(text, /* lineBreak */ '');
  if (columns.every((name, index) => normalizeName(name) === normalizeName(row.cells[index] ?? '')))
    throw new UnreadableInputError(
      `line ${line} is a header, with the same names as --columns`,
      'Leave out --columns.',
    );
  if (row.hadPadding)
    note(`warning: line ${line} has spaces around its cells. They are stored too.`);
  return { separator, isPadded: false, columns, aliases: [] };
}

/**
 * Returns the only separator that splits the first row into `columnCount` cells, or else throws.
 */
function findSeparator(columnCount: number, padRows: boolean, line: number, text: string): string {
  const splits = SEPARATORS.map((separator) => splitLine(separator, text, columnCount)).filter(
    ({ cellCount }) => cellCount > 1,
  );
  if (splits.length === 0 && columnCount === 1) return ',';
  const possible = splits.filter(({ cellCount }) => cellCount <= columnCount);
  const fillingAllColumns = possible.filter(
    ({ cellCount, isOpen }) => isOpen || cellCount === columnCount,
  );
  // Without `padRows`, a wrong guess is harmless: it only gets rows rejected. With `padRows`, a
  // wrong guess would store each whole row as one cell. The separator must then fill all columns,
  // and no other separator may fit the row at all.
  const candidates = padRows || fillingAllColumns.length === 0 ? possible : fillingAllColumns;
  const [only, ...others] = candidates;
  const isProven = !padRows || fillingAllColumns.length > 0;
  if (only !== undefined && others.length === 0 && isProven) return only.separator;
  throw new UnreadableInputError(
    others.length === 0
      ? `line ${line}: no separator splits it into as many cells as --columns has names (${columnCount})`
      : `line ${line}: more than one character could be the separator`,
    'Check that --columns names every column, and specify --separator.',
  );
}

/**
 * Counts the cells of a line, ignoring empty cells after the last column. `isOpen` says that the
 * last cell continues on the next line, so that more cells may follow.
 */
function splitLine(
  separator: string,
  text: string,
  columnCount: number,
): { readonly separator: string; readonly cellCount: number; readonly isOpen: boolean } {
  const row = new CsvCells(separator, /* isPadded */ false);
  const state = row.add(text, /* lineBreak */ '');
  const { cells } = row;
  while (cells.length > columnCount && cells.at(-1) === '') cells.pop();
  // An unfinished last cell is not in `cells`.
  const cellCount = state === 'ended' ? cells.length : cells.length + 1;
  return { separator, cellCount, isOpen: state === 'open' };
}
