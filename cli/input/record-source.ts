import { createReadStream } from 'node:fs';
import { ArraySplitter } from './array-splitter.js';
import { BrokenInput } from './broken-input.js';
import { foreignStoreOf, readForeign, type ForeignStore } from './foreign-export.js';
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

/** How to read a file. What is undefined is detected from the beginning of the file. */
export interface SourceOptions {
  readonly format: RecordFormat | undefined;
  /** Name of the encoding in `TextDecoder`. */
  readonly encoding: string | undefined;
  readonly separator: string | undefined;
  /** The other store that has exported the file. Undefined: none. */
  readonly from: ForeignStore | undefined;
  /** Fields that a CSV header must have. */
  readonly fields: readonly string[];
}

export interface RecordSource {
  readonly batches: RecordBatches;
  /** Whether `endByte` of records is an offset in the file. False if the file had to be decoded. */
  readonly hasPlaces: boolean;
}

/**
 * Reads the beginning of `input`, and decides how to read the rest.
 *
 * A wrong encoding makes all records doubtful. So a file is checked as a whole before its first
 * record, and refused with {@link BrokenInput}. Standard input cannot be read twice: there, the
 * error comes when the first wrong line is reached.
 */
export async function openRecords(
  input: Input,
  options: SourceOptions,
  note: (text: string) => void,
): Promise<RecordSource> {
  const { encoding, separator, from, fields } = options;
  const text = await openText(input.chunks, encoding);
  const { chunks, start, isDecoded } = text;
  const source = (batches: RecordBatches) => ({ batches, hasPlaces: !isDecoded });
  if (from !== undefined) return source(readForeign(from, text, note));
  if (options.format === undefined && separator === undefined) refuseForeign(start);
  const format =
    options.format ?? (separator === undefined ? detectFormat(input.path, start) : 'csv');
  if (format !== 'csv') return source(readJson(text, format === 'json'));
  const isUtf8 = isDecoded || encoding !== undefined;
  if (!isUtf8 && input.stats !== undefined) await checkUtf8(createReadStream(input.path));
  return source(readCsv(chunks, { fields, separator, isUtf8, note }));
}

/** Reads JSON values, from one array or one after the other. */
export function readJson({ start, chunks, isDecoded }: TextInput, isArray: boolean): RecordBatches {
  if (isArray) return readArray(chunks, new ArraySplitter({ isDecoded }));
  // Values without line breaks between them would be one line, which may be too long to keep.
  const isOneLine = start.length >= LONG_LINE && !/[\r\n]/.test(Buffer.from(start).toString());
  return isOneLine
    ? readArray(chunks, new ArraySplitter({ isDecoded, isBare: true }))
    : readJsonLines(chunks);
}

const LONG_LINE = 32 * 1024;

function refuseForeign(start: Uint8Array): void {
  const store = foreignStoreOf(start);
  if (store === undefined) return;
  const format = store === 'etcd' ? 'jsonl' : 'json';
  throw new BrokenInput(
    `this looks like an export of ${store}, whose values are encoded`,
    `Give --from ${store} to decode them, or --format ${format} to store them as they are.`,
  );
}
