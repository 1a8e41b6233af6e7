// Finds the header and the separator of a CSV file for `kvctl import`.

import { parse, type Options } from 'csv-parse/sync';
import { usageError } from '../output/failure.js';
import { printable } from '../output/byte-text.js';
import { tryOrUndefined } from '../process/system.js';
import { normalizeName } from './input-record.js';
import { UnreadableInputError } from './unreadable-input-error.js';

export interface CsvOptions {
  /** Fields that the header must have. */
  readonly fields: readonly string[];
  /** By default, the first of {@link SEPARATORS} that yields a header with all those fields. */
  readonly separator?: string | undefined;
  /** The names of the columns, if the file has no header. */
  readonly columns?: readonly string[] | undefined;
  /** Whether a row may omit its last cells, which are then empty. */
  readonly padRows?: boolean | undefined;
  /** The number of lines to ignore at the beginning, such as titles. */
  readonly skipLines?: number | undefined;
}

export interface CsvHeader {
  /** The number of lines above the header, or above the first row if there is no header. */
  readonly linesAbove: number;
  readonly separator: string;
  /** Whether to trim cells. True if the header has white space around its names. */
  readonly isPadded: boolean;
  readonly columns: readonly string[];
  readonly note: string | false;
}

/** `relax_quotes` keeps a quote inside a cell, as in `5" pipe`. */
export const DIALECT: Options = { record_delimiter: ['\r\n', '\n', '\r'], relax_quotes: true };
export const MAX_LINES_ABOVE = 100;
const SEPARATORS = [',', ';', '\t', '|'];

/**
 * Returns false if text follows the closing quote of a cell. That quote may have been meant to open
 * a cell many rows later. The parser keeps the quotes of such a cell, so that it begins with a quote
 * which `text` does not escape. If only blanks follow, the cell is corrected.
 */
export function checkClosingQuotes(cells: string[], text: string): boolean {
  const isQuotedInText = (cell: string) => text.includes(`"${cell.replaceAll('"', '""')}"`);
  return cells.every((cell, index) => {
    if (!cell.startsWith('"') || isQuotedInText(cell)) return true;
    const inside = /^"(.*)"[ \t]+$/s.exec(cell)?.[1];
    return inside !== undefined && isQuotedInText((cells[index] = inside));
  });
}

/** Parses the first row of `text`. It has no cells if a quote is not closed properly. */
function parseRow(text: string, delimiter: string, trim: boolean) {
  const rows = tryOrUndefined(() => parse(text, { ...DIALECT, delimiter, trim, to: 1, raw: true }));
  const [{ record = [], raw = '' } = {}] = (rows ?? []) as { record?: string[]; raw?: string }[];
  return { cells: checkClosingQuotes(record, text) ? record : [], raw, isOpen: rows === undefined };
}

/** Parses `--columns`. The text is a CSV row, so a name in double quotes may contain a comma. */
export function parseColumns(text: string): readonly string[] {
  const { cells } = parseRow(text, ',', /* trim */ true);
  if (cells.length > 0 && !cells.includes('') && new Set(cells).size === cells.length) return cells;
  throw usageError('--columns must be different names, separated by commas');
}

/**
 * Returns the first row after the skipped lines, if any, or the error to throw if it lacks a field
 * and no more lines come. A later row could be data, so the error only suggests it.
 */
export function findHeader(
  lines: readonly string[],
  options: CsvOptions,
): CsvHeader | UnreadableInputError | undefined {
  // Excel reads the separator from a first line like "sep=;".
  const declared = /^sep=([,;\t|])[,;\t|]*\s*$/i.exec(lines[0] ?? '')?.[1];
  const given = options.separator ?? declared;
  const separators = given === undefined ? SEPARATORS : [given];
  const skipped = options.skipLines ?? (declared ? 1 : 0);
  const first = lines.findIndex((line, at) => at >= skipped && /[^\s,;|]/.test(line));
  if (first === -1) return undefined;
  if (options.columns !== undefined)
    return matchColumns(lines.slice(first).join(''), first, separators, options.columns, options);
  const readingsAt = (at: number) => separators.map((one) => readHeader(lines, at, one));
  const findMissing = ({ columns }: CsvHeader) =>
    options.fields.find((field) => findColumns(columns, field).length === 0);
  const isComplete = (reading: CsvHeader) => findMissing(reading) === undefined;
  const readings = readingsAt(first);
  const header = readings.find(isComplete);
  if (header === undefined) {
    const widest = readings.reduce((a, b) => (b.columns.length > a.columns.length ? b : a));
    const top = lines.slice(0, MAX_LINES_ABOVE + 1);
    const later = top.findIndex((_, at) => at > first && readingsAt(at).some(isComplete));
    return columnError(first + 1, `no column "${findMissing(widest)}"`, widest.columns, later);
  }
  const { columns } = header;
  const twice = columns.find((name, index) => columns.indexOf(name) !== index);
  if (twice !== undefined) throw columnError(first + 1, `it names "${twice}" twice`, columns);
  const unclear = options.fields.find((field) => findColumns(columns, field).length > 1);
  if (unclear === undefined) return header;
  throw columnError(first + 1, `more than one column matches "${unclear}"`, columns);
}

function readHeader(lines: readonly string[], linesAbove: number, separator: string): CsvHeader {
  const text = lines.slice(linesAbove, linesAbove + MAX_LINES_ABOVE).join('');
  const { cells: columns, raw } = parseRow(text, separator, /* trim */ true);
  const isPadded = parseRow(raw, separator, /* trim */ false).cells.join() !== columns.join();
  // Spreadsheets may add separators at the end of a line. They begin no columns.
  const end = raw.replace(/ *[\r\n]*$/, '');
  for (let index = end.length - 1; end[index] === separator; index--) columns.pop();
  const note = 'Spaces around cells are trimmed, because the header has spaces around its names.';
  return { linesAbove, separator, isPadded, columns, note: isPadded && note };
}

/** Returns the columns with this name, or else those that differ only in case and spaces. */
export function findColumns(columns: readonly string[], field: string): string[] {
  if (columns.includes(field)) return [field];
  return columns.filter((name) => normalizeName(name) === normalizeName(field));
}

/** Builds the header for `--columns`, if only one separator fits the first row of `text`. */
function matchColumns(
  text: string,
  linesAbove: number,
  separators: readonly string[],
  columns: readonly string[],
  { padRows }: CsvOptions,
): CsvHeader | UnreadableInputError {
  const line = `line ${linesAbove + 1}`;
  const splits = separators.map((separator) => {
    const { cells, isOpen } = parseRow(text, separator, /* trim */ false);
    while (cells.length > columns.length && cells.at(-1) === '') cells.pop();
    return { separator, cells, isOpen };
  });
  const split = splits.filter(({ cells }) => cells.length > 1);
  const possible = split.filter(({ cells }) => cells.length <= columns.length);
  // With --pad-rows, a separator that yields too few cells could be the right one too.
  const fitting = possible.filter(({ cells }) => cells.length === columns.length);
  const isClear = (padRows ? possible : fitting).length === 1 && !splits.some((one) => one.isOpen);
  const hasNoChoice = separators.length === 1 || (split.length === 0 && columns.length === 1);
  const chosen = hasNoChoice ? splits[0] : isClear ? fitting[0] : undefined;
  if (chosen === undefined)
    return new UnreadableInputError(
      `${line}: ${fitting.length === 0 ? 'no' : 'more than one'} separator yields the cells that --columns names`,
      'Check that --columns names every column, and specify --separator.',
    );
  const { separator, cells } = chosen;
  if (columns.every((name, index) => normalizeName(name) === normalizeName(cells[index] ?? '')))
    throw new UnreadableInputError(`${line} is a header, as in --columns`, 'Leave out --columns.');
  const hasSpaces = parseRow(text, separator, true).cells.some(
    (cell, at) => cell !== (cells[at] ?? ''),
  );
  const note = hasSpaces && `warning: ${line} has spaces around its cells. They are stored too.`;
  return { linesAbove, separator, isPadded: false, columns, note };
}

/** `linesAbove` counts the lines above a later row that could be the header, or is -1. */
function columnError(line: number, problem: string, columns: readonly string[], linesAbove = -1) {
  // Keep the message short: at most 30 names, of 60 characters each.
  const shown = columns.slice(0, 30).map((name) => name.slice(0, 60));
  if (columns.length > shown.length) shown.push('…');
  const skip =
    linesAbove === -1
      ? 'If that line is a title, use --skip-lines.'
      : `If the header is line ${linesAbove + 1} and no data is above it, give --skip-lines ${linesAbove}.`;
  return new UnreadableInputError(
    printable(`line ${line}: ${problem}; the columns are: ${shown.join(', ')}`),
    `${skip} Otherwise name the key's column, as in --key 'user/{id}', and check the field names in the other options. If the columns above are not split correctly, specify --separator. If the file has no header, name its columns, as in --columns id,name.`,
  );
}
