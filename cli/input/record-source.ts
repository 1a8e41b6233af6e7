// Opens the input of `kvctl import` as a stream of records, choosing the reader from the command's
// options and the beginning of the text. Readers are loaded on demand, because of their libraries.

import type { CsvOptions } from './csv-header.js';
import type { RecordBatches } from './input-record.js';
import type { Input } from './input.js';
import { parseJson } from './json-text.js';
import { openText } from './text-encoding.js';

/** `jsonl` is a sequence of JSON values, `json` an array of them, and `csv` a header with rows. */
export const RECORD_FORMATS = ['jsonl', 'json', 'csv'] as const;
export type RecordFormat = (typeof RECORD_FORMATS)[number];

/** `etcd-keys` is like `etcd`, even if no key has a value. */
export const FOREIGN_STORES = ['etcd', 'etcd-keys', 'consul'] as const;
export type ForeignStore = (typeof FOREIGN_STORES)[number];

/** How to read a file, as the options of the same names say. */
export interface SourceOptions extends CsvOptions {
  readonly format?: RecordFormat | undefined;
  readonly encoding?: string | undefined;
  readonly from?: ForeignStore | undefined;
  readonly array?: string | undefined;
  readonly keyedBy?: string | undefined;
}

export interface RecordSource {
  readonly batches: RecordBatches;
  /** The size of the text, in the unit of `endByte`, if it is known. */
  readonly totalBytes: number | undefined;
  /** Returns advice on an option that would read the input differently, if one fits. */
  readonly suggestOption?: () => string | undefined;
}

/** `note` prints a message for the user. */
export async function openRecordSource(
  input: Input,
  options: SourceOptions,
  note: (text: string) => void,
): Promise<RecordSource> {
  const { from, array, keyedBy, separator, columns, padRows, skipLines } = options;
  const text = await openText(input.chunks, options.encoding);
  const { start, chunks } = text;
  const totalBytes = text.encoding === 'utf-8' ? input.stats?.size : undefined;
  const { readConsul, readEtcd, rejectForeignExport } = await import('./foreign-export.js');
  if (from === 'consul') return { batches: readConsul(text, note), totalBytes };
  const etcdOptions = { needsValues: from === 'etcd', isPaged: array !== undefined };
  if (from !== undefined) return { batches: readEtcd(text, etcdOptions), totalBytes };
  const isNested = (array ?? keyedBy) !== undefined;
  const hasCsvOption = (separator ?? columns ?? padRows ?? skipLines) !== undefined;
  const given = isNested ? 'json' : (options.format ?? (hasCsvOption ? 'csv' : undefined));
  if (given === undefined) rejectForeignExport(start);
  const format = given ?? detectFormat(input.path, start);
  if (format === 'csv') {
    const { readCsv } = await import('./csv-rows.js');
    return { batches: readCsv(chunks, options, note), totalBytes };
  }
  const { JsonStream, suggestLayout } = await import('./json-stream.js');
  const suggestOption = () => suggestLayout(start);
  if (format === 'json') {
    const stream = new JsonStream({ path: array ?? '', keyedBy, suggestOption });
    return { batches: stream.read(chunks), totalBytes };
  }
  const { readJsonLines } = await import('./json-lines.js');
  return { batches: readJsonLines(chunks, { suggestOption }), totalBytes, suggestOption };
}

export function extensionOf(fileName = ''): string | undefined {
  return /\.([a-z]+)$/i.exec(fileName)?.[1]?.toLowerCase();
}

/**
 * Detects the format from the file extension, or else from the first non-blank character of
 * `start`, the beginning of the file: `[` begins an array, `{` a JSON value, and anything else CSV.
 */
export function detectFormat(fileName: string, start: string): RecordFormat {
  const extension = extensionOf(fileName);
  if (extension === 'csv') return 'csv';
  const text = start.trim();
  const isArray = text.startsWith('[');
  if (extension === 'jsonl' || extension === 'ndjson') {
    // In such a file, an array that fits on the first line is a record.
    const lineEnd = text.search(/[\r\n]/);
    return isArray && lineEnd !== -1 && !parseJson(text.slice(0, lineEnd)).ok ? 'json' : 'jsonl';
  }
  if (isArray) return 'json';
  return text.startsWith('{') || extension === 'json' ? 'jsonl' : 'csv';
}
