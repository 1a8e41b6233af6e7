// Detects the format of an input file, and streams its records (JSON values or CSV rows) in
// batches. Commands such as `kvctl import` use these readers through `record-source.ts`.

import { NOT_UTF8 } from './bounded-text.js';
import { UnreadableInputError } from './unreadable-input-error.js';
import { CsvRows } from './csv-rows.js';
import type { CsvOptions } from './csv-header.js';
import { JsonLines } from './json-lines.js';
import { compactJson, parseJson } from './json-text.js';
import { LineSplitter, type TextLine } from './line-splitter.js';
import { RecordAssembler, type InputRecord, type RecordBatches } from './record-assembler.js';
import type { ArraySplitter, RawRecord } from './array-splitter.js';

export const RECORD_FORMATS = ['jsonl', 'json', 'csv'] as const;
/**
 * `jsonl` is a sequence of JSON values, and `json` is a single array of values. `csv` is a header
 * followed by rows, which become objects of strings.
 */
export type RecordFormat = (typeof RECORD_FORMATS)[number];

export function extensionOf(fileName = ''): string | undefined {
  return /\.([a-z]+)$/i.exec(fileName)?.[1]?.toLowerCase();
}

/**
 * Detects the format from the file extension, or else from the first non-blank character of
 * `start`, the beginning of the file: `[` begins an array, `{` a JSON value, and anything else CSV.
 */
export function detectFormat(fileName: string, start: Uint8Array): RecordFormat {
  const extension = extensionOf(fileName);
  if (extension === 'csv') return 'csv';
  const text = Buffer.from(start).toString('utf8').trim();
  const isArray = text.startsWith('[');
  if (extension === 'jsonl' || extension === 'ndjson') {
    // In such a file, an array that fits on the first line is a record. An array that spans lines
    // is the whole file.
    const lineEnd = text.search(/[\r\n]/);
    const isMultilineArray = isArray && lineEnd !== -1 && !parseJson(text.slice(0, lineEnd)).ok;
    return isMultilineArray ? 'json' : 'jsonl';
  }
  if (isArray) return 'json';
  // A .json file that is not an array holds one or more values, which the `jsonl` reader accepts.
  return text.startsWith('{') || extension === 'json' ? 'jsonl' : 'csv';
}

/**
 * Reads the elements of a JSON array in UTF-8. At a syntax error between elements, it yields the
 * preceding elements and then throws {@link UnreadableInputError}.
 */
export async function* readArray(
  chunks: AsyncIterable<Uint8Array>,
  splitter: ArraySplitter,
): RecordBatches {
  for await (const chunk of chunks) yield splitter.push(chunk).map(parseRecord);
  splitter.end();
}

/** Reads a sequence of JSON values in UTF-8. */
export async function* readJsonLines(chunks: AsyncIterable<Uint8Array>): RecordBatches {
  const assembler = new RecordAssembler(new JsonLines());
  for await (const lines of readLines(chunks)) yield assembler.push(lines);
  yield assembler.end();
}

/**
 * Reads the rows of a CSV file in UTF-8. CSV files do not declare their encoding, so one line of
 * invalid UTF-8 suggests that the whole file has another encoding, and {@link UnreadableInputError}
 * is thrown. If `isUtf8` says that the encoding is known, only the invalid line is rejected.
 */
export async function* readCsv(
  chunks: AsyncIterable<Uint8Array>,
  options: CsvOptions & { readonly isUtf8: boolean },
): RecordBatches {
  const assembler = new RecordAssembler(new CsvRows(options));
  for await (const lines of readLines(chunks)) {
    if (!options.isUtf8) requireUtf8Lines(lines);
    yield assembler.push(lines);
  }
  yield assembler.end();
}

/**
 * Scans the entire input, and throws {@link UnreadableInputError} at the first line that is not
 * UTF-8.
 */
export async function checkUtf8(chunks: AsyncIterable<Uint8Array>): Promise<void> {
  for await (const lines of readLines(chunks)) requireUtf8Lines(lines);
}

async function* readLines(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<readonly TextLine[]> {
  const splitter = new LineSplitter();
  for await (const chunk of chunks) yield splitter.push(chunk);
  yield splitter.end();
}

function requireUtf8Lines(lines: readonly TextLine[]): void {
  const invalidLine = lines.find(({ problem }) => problem === NOT_UTF8);
  if (invalidLine === undefined) return;
  throw new UnreadableInputError(
    `line ${invalidLine.number} ${NOT_UTF8}`,
    'If the file is UTF-8 and only some lines are damaged, --encoding utf-8 rejects those and stores the others.',
  );
}

function parseRecord({ line, endByte, text, problem }: RawRecord): InputRecord {
  if (problem !== undefined) return { line, endByte, problem, text };
  const parsed = parseJson(text);
  return parsed.ok
    ? { line, endByte, value: parsed.value, json: compactJson(text) }
    : { line, endByte, problem: parsed.reason, text };
}
