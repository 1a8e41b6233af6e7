import { NOT_UTF8 } from './bounded-text.js';
import { BrokenInput } from './broken-input.js';
import { CsvRows } from './csv-rows.js';
import type { CsvOptions } from './csv-header.js';
import { JsonLines } from './json-lines.js';
import { compactJson, parseJson } from './json-text.js';
import { LineCutter, type TextLine } from './line-cutter.js';
import { RecordAssembler, type InputRecord, type RecordBatches } from './record-assembler.js';
import type { ArraySplitter, RawRecord } from './array-splitter.js';

export const RECORD_FORMATS = ['jsonl', 'json', 'csv'] as const;
/**
 * `jsonl`: JSON values that follow each other. `json`: one array of values. `csv`: a header and
 * rows, which become objects of strings.
 */
export type RecordFormat = (typeof RECORD_FORMATS)[number];

export function extensionOf(fileName = ''): string | undefined {
  return /\.([a-z]+)$/i.exec(fileName)?.[1]?.toLowerCase();
}

/**
 * Detects the format from the extension, or else from the first character that is not blank: `[`
 * begins an array, `{` a JSON value, and anything else CSV.
 */
export function detectFormat(fileName: string, start: Uint8Array): RecordFormat {
  const extension = extensionOf(fileName);
  if (extension === 'csv') return 'csv';
  const text = Buffer.from(start).toString('utf8').trim();
  const isArray = text.startsWith('[');
  if (extension === 'jsonl' || extension === 'ndjson') {
    // In such a file an array on one line is a record. If it spans lines, it is the whole file.
    const lineEnd = text.search(/[\r\n]/);
    return isArray && lineEnd !== -1 && !parseJson(text.slice(0, lineEnd)).ok ? 'json' : 'jsonl';
  }
  if (isArray) return 'json';
  return text.startsWith('{') || extension === 'json' ? 'jsonl' : 'csv';
}

/**
 * Reads the elements of a JSON array in UTF-8. At a syntax error between elements, it returns those
 * before it and then throws {@link BrokenInput}.
 */
export async function* readArray(
  chunks: AsyncIterable<Uint8Array>,
  splitter: ArraySplitter,
): RecordBatches {
  for await (const chunk of chunks) yield splitter.push(chunk).map(parseRecord);
  splitter.end();
}

/** Reads JSON values in UTF-8 that follow each other. */
export async function* readJsonLines(chunks: AsyncIterable<Uint8Array>): RecordBatches {
  const records = new RecordAssembler(new JsonLines());
  for await (const lines of linesOf(chunks)) yield records.push(lines);
  yield records.end();
}

/**
 * Reads the rows of a CSV file in UTF-8. A CSV file does not say how it is encoded. So if one line
 * is not UTF-8, probably no line is, and {@link BrokenInput} is thrown. If `isUtf8` is true, only
 * that line is rejected.
 */
export async function* readCsv(
  chunks: AsyncIterable<Uint8Array>,
  options: CsvOptions & { readonly isUtf8: boolean },
): RecordBatches {
  const records = new RecordAssembler(new CsvRows(options));
  for await (const lines of linesOf(chunks)) {
    if (!options.isUtf8) refuseOtherEncodings(lines);
    yield records.push(lines);
  }
  yield records.end();
}

/** Reads the whole text. Throws {@link BrokenInput} at the first line that is not UTF-8. */
export async function checkUtf8(chunks: AsyncIterable<Uint8Array>): Promise<void> {
  for await (const lines of linesOf(chunks)) refuseOtherEncodings(lines);
}

async function* linesOf(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<readonly TextLine[]> {
  const cutter = new LineCutter();
  for await (const chunk of chunks) yield cutter.push(chunk);
  yield cutter.end();
}

function refuseOtherEncodings(lines: readonly TextLine[]): void {
  const other = lines.find(({ problem }) => problem === NOT_UTF8);
  if (other === undefined) return;
  throw new BrokenInput(
    `line ${other.number} ${NOT_UTF8}`,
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
