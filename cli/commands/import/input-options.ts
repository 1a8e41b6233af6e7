// Parses and checks the options of `kvctl import` that say how to read the input.

import { InvalidArgumentError } from 'commander';
import type { ForeignStore, RecordFormat, SourceOptions } from '../../input/record-source.js';
import { usageError } from '../../output/failure.js';

export interface InputOptions {
  readonly format?: RecordFormat;
  readonly encoding?: string;
  readonly separator?: string;
  /** The names of the columns, as a CSV row. */
  readonly columns?: string;
  readonly padRows?: true;
  readonly skipLines?: number;
  readonly array?: string;
  readonly keyedBy?: string;
  readonly from?: ForeignStore;
}

/** Throws if the options contradict each other. `fields` are those that every record must have. */
export async function buildSourceOptions(
  options: InputOptions,
  fields: readonly string[],
): Promise<SourceOptions> {
  const { format, encoding, separator, padRows, skipLines, array, keyedBy, from } = options;
  const columns =
    options.columns === undefined
      ? undefined
      : (await import('../../input/csv-header.js')).parseColumns(options.columns);
  if (array === '' || keyedBy === '') throw usageError('--array and --keyed-by need a field name');
  // Each of these constants is the name of an option that was given, for the error message.
  const csvOption =
    (columns && '--columns') ?? (padRows && '--pad-rows') ?? (skipLines && '--skip-lines');
  const objectOption = (array && '--array') ?? (keyedBy && '--keyed-by');
  const otherThanCsv =
    (from && '--from') ??
    objectOption ??
    (format === 'csv' ? undefined : format && `--format ${format}`);
  if (csvOption && otherThanCsv)
    throw usageError(`${csvOption} is for CSV, so it cannot be combined with ${otherThanCsv}`);
  // With `--array kvs`, the rest of an etcd export is ignored, including that etcd has more keys.
  const isEtcdPage = from !== 'consul' && array === 'kvs' && keyedBy === undefined;
  const otherThanObject =
    (isEtcdPage ? undefined : from && '--from') ??
    (separator && '--separator') ??
    (format === 'csv' && '--format csv');
  if (objectOption && otherThanObject)
    throw usageError(`${objectOption} cannot be combined with ${otherThanObject}`);
  const missing = columns && fields.find((field) => !columns.includes(field));
  if (missing !== undefined)
    throw usageError(
      `--columns has no "${missing}"`,
      'It must name every field that --key and the other options use. Without --key, those are key and value.',
    );
  return { format, encoding, separator, columns, padRows, skipLines, array, keyedBy, from, fields };
}

/**
 * Describes the options that change how the input is read. The checkpoint stores this text, so that
 * an import resumes only with the same options. If none of them is set, the text is empty, which
 * matches the checkpoints of earlier releases.
 */
export function describeInputOptions(options: Omit<SourceOptions, 'fields'>): string {
  const { encoding, separator, from, array, keyedBy, padRows, skipLines } = options;
  const columns = options.columns && JSON.stringify(options.columns);
  const described = Object.entries({
    encoding,
    separator,
    from,
    columns,
    array,
    'keyed-by': keyedBy,
    'skip-lines': skipLines,
  })
    .map(([name, value]) => (value === undefined ? '' : ` --${name} ${value}`))
    .join('');
  return padRows ? `${described} --pad-rows` : described;
}

export function parseSeparator(text: string): string {
  const separator = text === 'tab' || text === '\\t' ? '\t' : text;
  if (separator.length === 1 && !/["\r\n]/.test(separator)) return separator;
  throw new InvalidArgumentError('It must be one character, or "tab".');
}
