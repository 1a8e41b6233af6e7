// Opens an input file as a stream of records (JSON values or CSV rows), choosing the reader from
// the command's options and the file's first bytes. `kvctl import` and `kvctl batch` read their
// input through this module.

import { createReadStream } from 'node:fs';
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
}

export interface RecordSource {
  readonly batches: RecordBatches;
  /**
   * Whether each record's `endByte` is an offset in the file. False if the file was converted from
   * another encoding.
   */
  readonly hasFileOffsets: boolean;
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
export async function openRecords(
  input: Input,
  options: SourceOptions,
  note: (text: string) => void,
): Promise<RecordSource> {
  const { encoding, separator, from, fields } = options;
  const text = await openText(input.chunks, encoding);
  // `chunks` is the entire text in UTF-8, and `start` is a preview of its first bytes. `isDecoded`
  // says that it was converted from another encoding.
  const { chunks, start, isDecoded } = text;
  const toSource = (batches: RecordBatches) => ({ batches, hasFileOffsets: !isDecoded });
  if (from !== undefined) return toSource(readForeignExport(from, text, note));
  if (options.format === undefined && separator === undefined) rejectForeignExport(start);
  const format =
    options.format ?? (separator === undefined ? detectFormat(input.path, start) : 'csv');
  if (format !== 'csv') return toSource(readJson(text, format === 'json'));
  const isEncodingKnown = isDecoded || encoding !== undefined;
  // Only a regular file has `stats`, and only such a file can be read twice.
  if (!isEncodingKnown && input.stats !== undefined) await checkUtf8(createReadStream(input.path));
  return toSource(readCsv(chunks, { fields, separator, isUtf8: isEncodingKnown, note }));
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
