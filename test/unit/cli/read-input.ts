import { Readable } from 'node:stream';
import {
  toImportEntry,
  listRequiredFields,
  type ImportPlan,
} from '../../../cli/commands/import/import-entry.js';
import { openRecordSource, type SourceOptions } from '../../../cli/input/record-source.js';
import { parseKeyTemplate } from '../../../cli/commands/import/key-template.js';
import type { InputRecord, ValidRecord } from '../../../cli/input/input-record.js';

export interface ReadOptions extends Partial<Omit<SourceOptions, 'fields'>> {
  /** Name of the file. */
  readonly name?: string;
  readonly key?: string;
  readonly value?: string;
  /** Size of the chunks in which the input arrives. */
  readonly chunkBytes?: number;
}

function planOf({ key, value }: ReadOptions): ImportPlan {
  return {
    key: key === undefined ? undefined : parseKeyTemplate(key),
    valueField: value?.split('.'),
    ttlMs: undefined,
  };
}

/** Reads records from standard input, and adds them to `records`. Also returns the notes for people. */
export async function readInput(
  content: string | Uint8Array,
  options: ReadOptions = {},
  records: InputRecord[] = [],
): Promise<{ readonly records: readonly InputRecord[]; readonly notes: readonly string[] }> {
  const { name = '-', chunkBytes = 7 } = options;
  const bytes = Buffer.from(content as string);
  const pieces = Array.from({ length: Math.ceil(bytes.length / chunkBytes) }, (_, at) =>
    bytes.subarray(at * chunkBytes, (at + 1) * chunkBytes),
  );
  const source = { ...options, fields: listRequiredFields(planOf(options)) };
  const notes: string[] = [];
  const input = { path: name, stats: undefined, chunks: Readable.from(pieces) };
  const { batches } = await openRecordSource(input, source, (text) => notes.push(text));
  for await (const batch of batches) records.push(...batch);
  return { records, notes };
}

/** `line: JSON`, or `line: problem`, of each record. */
export async function readRecordLines(
  content: string | Uint8Array,
  options?: ReadOptions,
): Promise<readonly string[]> {
  const { records } = await readInput(content, options);
  return records.map((record) =>
    'value' in record ? `${record.line}: ${record.toJson()}` : `${record.line}: ${record.problem}`,
  );
}

/** `key = value` of each record as it would be stored, or why it is rejected. */
export async function readStoredEntries(
  content: string | Uint8Array,
  options: ReadOptions = {},
): Promise<readonly string[]> {
  const { records } = await readInput(content, options);
  return records.map((record) => {
    const entry = toImportEntry(planOf(options), record);
    return entry.ok
      ? `${Buffer.from(entry.key).toString()} = ${Buffer.from(entry.value).toString()}`
      : `rejected: ${entry.reason}`;
  });
}

/** Reads input that has a fault. Returns the JSON of the records before it, and the message. */
export async function readUntilFault(
  content: string | Uint8Array,
  options: ReadOptions = {},
): Promise<{ readonly before: readonly string[]; readonly message: string }> {
  const records: InputRecord[] = [];
  const message = await readInput(content, options, records).then(
    () => 'no fault',
    (error: Error) => error.message,
  );
  return { before: records.flatMap((one) => ('value' in one ? [one.toJson()] : [])), message };
}

/** The record that a line of compact JSON is read as. */
export function recordOf(text: string): ValidRecord {
  return { line: 1, endByte: text.length, text, value: JSON.parse(text), toJson: () => text };
}
