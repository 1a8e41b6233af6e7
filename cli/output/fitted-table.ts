// Fits tables and text into 100 columns without dropping anything. The width is fixed, so that the
// output is the same on a terminal and in a pipe.

import { printable } from './byte-text.js';
import { renderTable, type Column } from './output.js';
import { measureWidth } from './text-width.js';

const MAX_WIDTH = 100;

/** A narrower column would be harder to read than a line that is too long. */
const MIN_WRAP_WIDTH = 20;
/** The number of spaces between the columns of a table. */
const COLUMN_GAP = 2;
const WRAP_INDENT = '  ';

export interface ListColumn<T> extends Column<T> {
  /** The content of the cell, as the lines to print if the table is too wide. */
  readonly items?: (row: T) => readonly string[];
}

/**
 * Formats a table. If it is too wide, lists get one item per line, and the last list column is
 * wrapped to the remaining width.
 */
export function renderWrappedTable<T>(
  columns: readonly ListColumn<T>[],
  rows: readonly T[],
): string {
  const table = renderTable(columns, rows);
  if (measureLongestLine(table) <= MAX_WIDTH) return table;
  const wrapped = columns.findLast(({ items }) => items !== undefined);
  const linesOf = (column: ListColumn<T>, row: T) =>
    (column.items?.(row) ?? [column.cell(row)]).map(printable);
  let width = MAX_WIDTH;
  for (const column of columns.filter((each) => each !== wrapped)) {
    const lines = [column.title, ...rows.flatMap((row) => linesOf(column, row))];
    width -= measureLongestLine(lines.join('\n')) + COLUMN_GAP;
  }
  const wrap = (line: string) => wrapLine(line, Math.max(width, MIN_WRAP_WIDTH));
  const lines = rows.flatMap((row) => {
    const cells = columns.map((column) =>
      column === wrapped ? linesOf(column, row).flatMap(wrap) : linesOf(column, row),
    );
    const height = Math.max(...cells.map(({ length }) => length));
    return Array.from({ length: height }, (_, index) => cells.map((cell) => cell[index] ?? ''));
  });
  return renderTable<string[]>(
    columns.map((column, index) => ({ ...column, cell: (line) => line[index] ?? '' })),
    lines,
  );
}

/**
 * Formats a table. Columns that do not fit continue in a second table below, which repeats the
 * first column.
 */
export function renderSplitTable<T>(columns: readonly Column<T>[], rows: readonly T[]): string {
  for (let count = columns.length; ; count--) {
    const table = renderTable(columns.slice(0, count), rows);
    // A table keeps at least two columns: the repeated one, and one more.
    if (count > 2 && measureLongestLine(table) > MAX_WIDTH) continue;
    if (count === columns.length) return table;
    return `${table}\n${renderSplitTable(columns.toSpliced(1, count - 1), rows)}`;
  }
}

/**
 * Wraps text at spaces, and indents the continuation lines. Words and commands in backticks are
 * never split, so that they can be copied.
 */
export function wrapLine(text: string, width = MAX_WIDTH): string[] {
  const [first = '', ...words] = text.match(/(?:`[^`]*`|\S)+/g) ?? [];
  const lines: string[] = [];
  let line = first;
  for (const word of words) {
    if (measureWidth(line) + 1 + measureWidth(word) <= width) line += ` ${word}`;
    else {
      lines.push(line);
      line = WRAP_INDENT + word;
    }
  }
  return [...lines, line];
}

function measureLongestLine(text: string): number {
  return Math.max(...text.split('\n').map(measureWidth));
}
