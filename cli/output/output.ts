// Prints the results of kvctl commands in the format chosen with `--output`. Data goes to stdout,
// and messages for the user go to stderr. A "view" is the plain object that represents a result in
// the JSON formats.

import { once } from 'node:events';
import { printable } from './byte-text.js';
import { createArrayWriter } from './json-array.js';
import { measureWidth } from './text-width.js';

export const OUTPUT_FORMATS = ['table', 'json', 'jsonl', 'raw'] as const;
export type OutputFormat = (typeof OUTPUT_FORMATS)[number];

/** `printEach` buffers a table up to either of these sizes, to align its columns. */
const BLOCK_ROWS = 1_000;
const BLOCK_CHARACTERS = 1_000_000;

/** Undefined means `table`. */
export type Format = OutputFormat | undefined;
export type Field = readonly [name: string, value: string];

export interface Column<T> {
  readonly title: string;
  readonly align?: 'right';
  cell(row: T): string;
}

/**
 * Writes data to stdout. If the buffer is full, it returns a promise that resolves once the buffer
 * has drained. Callers must await it, or a large scan would exhaust memory. Otherwise it returns
 * undefined, which avoids creating a promise for each line.
 */
export function writeData(data: string | Uint8Array): Promise<unknown> | undefined {
  if (data.length === 0 || process.stdout.write(data)) return undefined;
  return once(process.stdout, 'drain');
}

/** Resolves once all data is written. Node.js writes to pipes asynchronously. */
export function flushStdout(): Promise<void> {
  return new Promise((resolve) => {
    process.stdout.write('', () => resolve());
  });
}

/** Prints a line for the user to stderr: progress, a warning or an error. */
export function note(line: string): void {
  process.stderr.write(`${line}\n`);
}

export function isJson(format: string | undefined): format is 'json' | 'jsonl' {
  return format === 'json' || format === 'jsonl';
}

/** Prints `view` if the format is `json` or `jsonl`, and `text` otherwise. */
export async function printView(format: Format, view: unknown, text: string): Promise<void> {
  await writeData(isJson(format) ? formatJsonOutput(format, view) : text);
}

/**
 * Prints one object. `table` aligns one field per line, `raw` separates each name and value with a
 * tab, and the JSON formats print `view`.
 */
export function printFields(
  format: Format,
  fields: readonly Field[],
  view: unknown,
): Promise<void> {
  const width = Math.max(...fields.map(([name]) => measureWidth(name)));
  const formatLine = ([name, value]: Field) =>
    format === 'raw'
      ? `${printable(name)}\t${printable(value)}`
      : `${name}${' '.repeat(width - measureWidth(name))}  ${printable(value)}`.trimEnd();
  return printView(format, view, fields.map((field) => `${formatLine(field)}\n`).join(''));
}

/**
 * Prints a list. `table` prints aligned columns, `json` an array, `jsonl` one object per line, and
 * `raw` tab-separated cells without a header.
 */
export async function printRows<T>(
  format: Format,
  columns: readonly Column<T>[],
  rows: readonly T[],
  view: (row: T) => unknown = (row) => row,
): Promise<void> {
  const formatLine = (row: T) =>
    format === 'jsonl'
      ? formatJsonOutput(format, view(row))
      : `${formatCells(columns, row).join('\t')}\n`;
  if (format === 'json') await writeData(formatJsonOutput(format, rows.map(view)));
  else if (format === 'jsonl' || format === 'raw') await writeData(rows.map(formatLine).join(''));
  else await writeData(renderTable(columns, rows));
}

/**
 * Like `printRows`, for any number of rows. A long table is printed in blocks, each with a header.
 * Returns the number of rows.
 */
export async function printEach<T>(
  format: Format,
  columns: readonly Column<T>[],
  rows: AsyncIterable<T>,
): Promise<number> {
  const array = createArrayWriter((row: T) => JSON.stringify(row));
  const isTable = format === undefined || format === 'table';
  // A table keeps only cells, because rows may be large.
  const block: string[][] = [];
  const cellColumns = columns.map((column, index): Column<string[]> => ({
    ...column,
    cell: (cells) => cells[index] ?? '',
  }));
  let [count, blockLength] = [0, 0];
  try {
    for await (const row of rows) {
      count++;
      if (format === 'json') await writeData(array.entry(row));
      else if (!isTable) await printRows(format, columns, [row]);
      else {
        const cells = columns.map((column) => column.cell(row));
        blockLength += cells.join('').length;
        if (block.push(cells) < BLOCK_ROWS && blockLength < BLOCK_CHARACTERS) continue;
        blockLength = 0;
        await printRows(format, cellColumns, block.splice(0));
      }
    }
  } finally {
    if (block.length > 0) await printRows(format, cellColumns, block);
  }
  if (format === 'json') await writeData(array.end());
  return count;
}

export function formatJsonOutput(format: 'json' | 'jsonl', view: unknown): string {
  return `${JSON.stringify(view, null, format === 'json' ? 2 : 0)}\n`;
}

/** Creates a right-aligned column, for numbers. */
export function numberColumn<T>(title: string, cell: (row: T) => string): Column<T> {
  return { title, align: 'right', cell };
}

/** Formats a table with a header, two spaces between columns, and no trailing spaces. */
export function renderTable<T>(columns: readonly Column<T>[], rows: readonly T[]): string {
  const lines = [
    columns.map(({ title }) => title),
    ...rows.map((row) => formatCells(columns, row)),
  ];
  const widths = columns.map((_, index) =>
    Math.max(...lines.map((cells) => measureWidth(cells[index] ?? ''))),
  );
  return lines
    .map((cells) => {
      const padded = cells.map((cell, index) => {
        const gap = ' '.repeat((widths[index] as number) - measureWidth(cell));
        return columns[index]?.align === 'right' ? gap + cell : cell + gap;
      });
      return `${padded.join('  ').trimEnd()}\n`;
    })
    .join('');
}

function formatCells<T>(columns: readonly Column<T>[], row: T): string[] {
  return columns.map((column) => printable(column.cell(row)));
}
