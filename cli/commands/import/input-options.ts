// Parses and checks the options of `kvctl import` that say how to read the input.

import { InvalidArgumentError } from 'commander';
import { CsvCells } from '../../input/csv-cells.js';
import type { ForeignStore } from '../../input/foreign-export.js';
import type { RecordFormat } from '../../input/record-reader.js';
import type { SourceOptions } from '../../input/record-source.js';
import { usageError } from '../../output/failure.js';

export interface InputOptions {
  readonly format?: RecordFormat;
  readonly encoding?: string;
  readonly separator?: string;
  readonly columns?: readonly string[];
  readonly padRows?: true;
  readonly array?: string;
  readonly from?: ForeignStore;
}

/** Throws if the options contradict each other. `fields` are those that every record must have. */
export function buildSourceOptions(
  { format, encoding, separator, columns, padRows, array, from }: InputOptions,
  fields: readonly string[],
): SourceOptions {
  // Each of these constants is the name of an option that was given, for the error message.
  const csvOption = (columns && '--columns') ?? (padRows && '--pad-rows');
  const otherThanCsv =
    (from && '--from') ??
    (array === undefined ? undefined : '--array') ??
    (format === 'csv' ? undefined : format && `--format ${format}`);
  if (csvOption && otherThanCsv)
    throw usageError(`${csvOption} is for CSV, so it cannot be combined with ${otherThanCsv}`);
  const otherThanObject =
    (from && '--from') ?? (separator && '--separator') ?? (format === 'csv' && '--format csv');
  if (array !== undefined && otherThanObject)
    throw usageError(`--array cannot be combined with ${otherThanObject}`);
  const missing = columns && fields.find((field) => !columns.includes(field));
  if (missing !== undefined)
    throw usageError(
      `--columns has no "${missing}"`,
      'It must name every field that --key and the other options use. Without --key, those are key and value.',
    );
  return { format, encoding, separator, columns, padRows, array, from, fields };
}

/**
 * Describes the options that change how the input is read. The checkpoint stores this text, so that
 * an import resumes only with the same options. If none of them is set, the text is empty, which
 * matches the checkpoints of earlier releases.
 */
export function describeInputOptions(options: InputOptions): string {
  const { encoding, separator, from, array, padRows } = options;
  const columns = options.columns && JSON.stringify(options.columns);
  const described = Object.entries({ encoding, separator, from, columns, array })
    .map(([name, value]) => (value === undefined ? '' : ` --${name} ${value}`))
    .join('');
  return padRows ? `${described} --pad-rows` : described;
}

export function parseSeparator(text: string): string {
  const separator = text === 'tab' || text === '\\t' ? '\t' : text;
  if (separator.length === 1 && !/["\r\n]/.test(separator)) return separator;
  throw new InvalidArgumentError('It must be one character, or "tab".');
}

/** Parses `--columns`. The text is a CSV row, so a name in double quotes may contain a comma. */
export function parseColumns(text: string): readonly string[] {
  const row = new CsvCells(',', /* isPadded */ true);
  const { cells } = row;
  // `add` fills `cells`, and returns `ended` if the text is a complete, well-formed row.
  if (
    row.add(text, /* lineBreak */ '') === 'ended' &&
    !cells.includes('') &&
    new Set(cells).size === cells.length
  )
    return cells;
  throw new InvalidArgumentError('It must be different names, separated by commas.');
}
