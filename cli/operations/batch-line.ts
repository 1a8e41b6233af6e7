// The JSON line format of `kvctl batch`: parses input lines into operations, and formats a result
// line for each. `kvctl transact` shares the input format.

import type { BatchOperation, BatchResult } from '../../src/index.js';
import { bytesToJson, jsonToBytes } from '../output/byte-text.js';
import { entryView } from '../output/entry-view.js';
import { errorView, usageError } from '../output/failure.js';
import type { Input } from '../input/input.js';
import { parseTtlMs, TTL_RULE } from '../options/settings.js';
import { writtenView } from '../output/written-view.js';
import { openText } from '../input/text-encoding.js';
import type { InputRecord } from '../input/input-record.js';
import { findJsonLoss } from './json-loss.js';

const OPERATION_TYPES = { get: 'get', put: 'put', del: 'delete', delete: 'delete' } as const;

/**
 * Parses a line of a batch, such as `{"op":"put","key":"a","value":"b","ttl":"30s"}`. Only a put
 * has a value, and optionally a ttl. For an invalid line, it returns a problem that names the
 * missing or unknown field.
 */
export function parseOperation(json: unknown): BatchOperation<Uint8Array> | { problem: string } {
  if (typeof json !== 'object' || json === null || Array.isArray(json)) {
    return { problem: 'is not a JSON object' };
  }
  const { op, key, value, ttl, ...rest } = json as Record<string, unknown>;
  const [unknownField] = Object.keys(rest);
  if (unknownField !== undefined) return { problem: `has an unknown field "${unknownField}"` };
  if (typeof op !== 'string' || !Object.hasOwn(OPERATION_TYPES, op)) {
    return { problem: 'op: must be "get", "put" or "del"' };
  }
  const type = OPERATION_TYPES[op as keyof typeof OPERATION_TYPES];
  const keyBytes = jsonToBytes(key);
  if (keyBytes === undefined) return { problem: 'key: must be text or {"base64": ...}' };
  if (type !== 'put') {
    if (value !== undefined) return { problem: `value: cannot be combined with "${op}"` };
    return ttl === undefined
      ? { type, key: keyBytes }
      : { problem: `ttl: cannot be combined with "${op}"` };
  }
  const valueBytes = jsonToBytes(value);
  if (valueBytes === undefined) return { problem: 'value: must be text or {"base64": ...}' };
  const put = { type, key: keyBytes, value: valueBytes };
  if (ttl === undefined) return put;
  const ttlMs = typeof ttl === 'string' ? parseTtlMs(ttl) : undefined;
  return ttlMs === undefined ? { problem: `ttl: must be ${TTL_RULE}` } : { ...put, ttlMs };
}

/** Like {@link parseOperation}, for a record of the input. */
export function parseBatchLine(record: InputRecord): ReturnType<typeof parseOperation> {
  if ('problem' in record) return record;
  const operation = parseOperation(record.value);
  const loss = 'problem' in operation ? undefined : findJsonLoss(record.text);
  return loss === undefined ? operation : { problem: loss };
}

export function formatResultLine(
  operation: BatchOperation<Uint8Array>,
  result: BatchResult<Uint8Array>,
): string {
  const op = operation.type === 'delete' ? 'del' : operation.type;
  const operationFields = { op, key: bytesToJson(operation.key as Uint8Array) };
  if (!result.ok) {
    const { message, ...error } = errorView(result.error);
    // Remove the operation's index in the SDK batch from the message, because it is not the line
    // number.
    const messageWithoutIndex = message.replace(/^operations\[\d+\]\.?/, '');
    return toJsonLine({
      ok: false,
      ...operationFields,
      error: { ...error, message: messageWithoutIndex },
    });
  }
  if (result.type === 'get') {
    return result.entry === undefined
      ? toJsonLine({ ok: true, ...operationFields, found: false })
      : toJsonLine({ ok: true, op, found: true, ...entryView(result.entry) });
  }
  return toJsonLine({ ok: true, op, ...writtenView(operation.key as Uint8Array, result.written) });
}

/** Formats the result for an input line that is not a valid operation. */
export function formatProblemLine(lineNumber: number, problem: string): string {
  const error = errorView(usageError(`line ${lineNumber}: ${problem}`, ''));
  return toJsonLine({ ok: false, line: lineNumber, error });
}

function toJsonLine(view: unknown): string {
  return `${JSON.stringify(view)}\n`;
}

/**
 * Reads the input as JSON lines, or as one JSON array if it starts like an empty array or an array
 * of objects. Any other array counts as an invalid line, and the following lines are still read.
 */
export async function readOperations(
  { chunks }: Pick<Input, 'chunks'>,
  encoding: string | undefined,
) {
  const { start, chunks: text } = await openText(chunks, encoding);
  // The readers are loaded on demand, because of their library.
  const { JsonStream } = await import('../input/json-stream.js');
  const { readJsonLines } = await import('../input/json-lines.js');
  const isArray = /^\s*\[\s*(?:\{|\]?\s*$)/.test(start);
  return isArray ? new JsonStream({ path: '' }).read(text) : readJsonLines(text);
}
