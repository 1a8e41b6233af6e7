// Opens an input file as a stream of records (JSON values or CSV rows), choosing the reader from
// the command's options and the file's first bytes. `kvctl import` and `kvctl batch` read their
// input through this module.

import { createReadStream } from 'node:fs';
import { suggestArrayOption } from './array-finder.js';
import { ArraySplitter } from './array-splitter.js';
import { UnreadableInputError } from './unreadable-input-error.js';
import { detectForeignStore, readForeignExport, type ForeignStore } from './foreign-export.js';
import type { Input } from './input.js';
import {
  checkUtf8,
  detectFormat,
  readArray,
  readCsv,
  readJsonLines,
  type RecordFormat,
} from './record-reader.js';
import { openText, type TextInput } from './text-encoding.js';
import type { RecordBatches } from './record-assembler.js';

/**
 * How to read a file. An undefined format, encoding or separator is detected from the beginning of
 * the file.
 */
export interface SourceOptions {
  readonly format: RecordFormat | undefined;
  /** The name of the encoding, as `TextDecoder` accepts it. */
  readonly encoding: string | undefined;
  readonly separator: string | undefined;
  /** The store (etcd or Consul) that exported the file, if any. */
  readonly from: ForeignStore | undefined;
  /** Fields that a CSV header must have. */
  readonly fields: readonly string[];
  /** The names of the columns of a CSV file that has no header. */
  readonly columns?: readonly string[] | undefined;
  /** Whether a CSV row may omit its last cells. */
  readonly padRows?: boolean | undefined;
  /** The dotted name of the array that holds the records, if the input is a JSON object. */
  readonly array?: string | undefined;
}

export interface RecordSource {
  readonly batches: RecordBatches;
  /**
   * Whether each record's `endByte` is an offset in the file. False if the file was converted from
   * another encoding.
   */
  readonly hasFileOffsets: boolean;
  /**
   * Returns advice on an option that would read the input differently, if one fits. Callers show
   * the advice if the first record is unusable.
   */
  readonly suggestOption?: () => string | undefined;
}

/**
 * Reads the beginning of `input`, and decides how to read the rest. `note` prints a message for the
 * user.
 *
 * A wrong encoding could corrupt any record. A CSV file of unknown encoding is therefore checked
 * completely before its first record is returned, and rejected with {@link UnreadableInputError} if
 * it is not UTF-8. Standard input cannot be read twice, so it fails only when the first invalid
 * line is reached.
 */
export async function openRecordSource(
  input: Input,
  options: SourceOptions,
  note: (text: string) => void,
): Promise<RecordSource> {
  const { encoding, separator, from, fields, columns, padRows, array } = options;
  const text = await openText(input.chunks, encoding);
  // `chunks` is the entire text in UTF-8, and `start` is a preview of its first bytes. `isDecoded`
  // says that it was converted from another encoding.
  const { chunks, start, isDecoded } = text;
  const toSource = (batches: RecordBatches) => ({ batches, hasFileOffsets: !isDecoded });
  if (from !== undefined) return toSource(readForeignExport(from, text, note));
  if (array !== undefined)
    return toSource(readArray(chunks, new ArraySplitter({ isDecoded, path: array })));
  const hasCsvOption = (separator ?? columns ?? padRows) !== undefined;
  if (options.format === undefined && !hasCsvOption) rejectForeignExport(start);
  const format = options.format ?? (hasCsvOption ? 'csv' : detectFormat(input.path, start));
  if (format !== 'csv') {
    // Advice to use `--array`, if the input is an object that contains an array of objects.
    const suggestOption = () => suggestArrayOption(start);
    // With `--format json`, an object would fail as "not an array", without that advice.
    const advice = format === 'json' ? suggestOption() : undefined;
    if (advice !== undefined)
      throw new UnreadableInputError('the input is a JSON object, not an array', advice);
    return { ...toSource(readJson(text, format === 'json')), suggestOption };
  }
  const isEncodingKnown = isDecoded || encoding !== undefined;
  // Only a regular file has `stats`, and only such a file can be read twice.
  if (!isEncodingKnown && input.stats !== undefined) await checkUtf8(createReadStream(input.path));
  const csvOptions = { fields, separator, columns, padRows, isUtf8: isEncodingKnown, note };
  return toSource(readCsv(chunks, csvOptions));
}

/** Reads JSON values, either as the elements of one array or as a sequence. */
export function readJson({ start, chunks, isDecoded }: TextInput, isArray: boolean): RecordBatches {
  if (isArray) return readArray(chunks, new ArraySplitter({ isDecoded }));
  // Values with no line breaks between them form a single line, which may be too long to buffer.
  // Such input is split by counting brackets instead. `isBare` means that no array encloses the
  // values.
  const isOneLine =
    start.length >= LONG_LINE_BYTES && !/[\r\n]/.test(Buffer.from(start).toString());
  return isOneLine
    ? readArray(chunks, new ArraySplitter({ isDecoded, isBare: true }))
    : readJsonLines(chunks);
}

/**
 * Input that has no line break within at least this many leading bytes is treated as a single line.
 */
const LONG_LINE_BYTES = 32 * 1024;

/** Throws if the input looks like an etcd or Consul export, which needs `--from` to be decoded. */
function rejectForeignExport(start: Uint8Array): void {
  const store = detectForeignStore(start);
  if (store === undefined) return;
  const format = store === 'etcd' ? 'jsonl' : 'json';
  throw new UnreadableInputError(
    `this looks like an export of ${store}, whose values are encoded`,
    `Give --from ${store} to decode them, or --format ${format} to store them as they are.`,
  );
}
