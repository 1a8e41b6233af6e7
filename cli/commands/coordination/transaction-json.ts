// The JSON form of a transaction and its result, which `kvctl transact` and the HTTP gateway share.

import { toLatin1 } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion, parseVersion } from '../../../src/core/records/version.js';
import { MAX_TRANSACTION_KEYS } from '../../../src/core/transactions/transaction.js';
import type { CommitResult, Transaction } from '../../../src/index.js';
import type { Input } from '../../input/input.js';
import type { InputRecord } from '../../input/record-assembler.js';
import { jsonToBytes } from '../../output/byte-text.js';
import { usageError } from '../../output/failure.js';
import type { PlannedWrite } from '../../output/preview.js';
import { parseOperation, readOperations } from '../keys/batch-line.js';

type Fields = Record<string, unknown>;

/** Allows one check and one write for each key. */
const MAX_LINES = 2 * MAX_TRANSACTION_KEYS;

/** Reads JSON lines or one JSON array. Throws if the input is empty, malformed or too long. */
export async function readTransactionLines(
  input: Pick<Input, 'chunks'>,
  encoding?: string,
): Promise<InputRecord[]> {
  const lines: InputRecord[] = [];
  for await (const records of await readOperations(input, encoding)) {
    for (const record of records) {
      if ('problem' in record) throw invalidLineError(record, record.problem);
      lines.push(record);
      if (lines.length > MAX_LINES)
        throw invalidLineError(record, `the limit is ${MAX_LINES} operations`);
    }
  }
  if (lines.length === 0) throw usageError('the input has no operations; nothing was written');
  return lines;
}

/** Adds the lines to the transaction, and returns its writes. Throws if a line is invalid. */
export function addLines(
  transaction: Transaction<Uint8Array>,
  lines: readonly InputRecord[],
): PlannedWrite[] {
  const writes = lines.flatMap((record) => addLine(transaction, record));
  // If a key is written several times, the last write wins.
  return [...new Map(writes.map((write) => [toLatin1(write.key), write])).values()];
}

/**
 * Adds a line to the transaction. Returns the write that it requests, or an empty array for a
 * check.
 */
function addLine(transaction: Transaction<Uint8Array>, record: InputRecord): PlannedWrite[] {
  // `Object` turns anything but an object into one without these fields, which is then rejected.
  const json = Object('value' in record && record.value) as Fields;
  try {
    const added = (json['op'] === 'check' ? addCheck : addChange)(transaction, json);
    if (typeof added === 'string') throw invalidLineError(record, added);
    return added;
  } catch (error) {
    throw error instanceof KvError ? invalidLineError(record, error.message) : error;
  }
}

/** Adds a put or delete. Returns that write, or a message if the line is invalid. */
function addChange(transaction: Transaction<Uint8Array>, json: Fields): PlannedWrite[] | string {
  if (!['put', 'del', 'delete'].includes(json['op'] as string))
    return 'op: must be "check", "put" or "del"';
  const operation = parseOperation(json);
  if ('problem' in operation) return operation.problem;
  if (operation.type === 'put')
    transaction.put(operation.key, operation.value, { ttlMs: operation.ttlMs });
  else transaction.delete(operation.key);
  return [operation as PlannedWrite];
}

/** Adds a check. Returns an empty array, or a message if the line is invalid. */
function addCheck(transaction: Transaction<Uint8Array>, json: Fields): PlannedWrite[] | string {
  const { op: _, key, ...conditions } = json;
  const keyBytes = jsonToBytes(key);
  if (keyBytes === undefined) return 'key: must be text or {"base64": ...}';
  const value = jsonToBytes(conditions['value']);
  const expected =
    conditions['absent'] === true
      ? 'absent'
      : value
        ? { value }
        : parseVersion(String(conditions['version']));
  if (expected === undefined || Object.keys(conditions).length > 1) {
    return 'a check takes exactly one of "value" (text), "version" (from kvctl get --with-version) and "absent":true';
  }
  transaction.check(keyBytes, expected);
  return [];
}

function invalidLineError({ line }: InputRecord, problem: string): Error {
  return usageError(`line ${line}: ${problem}; nothing was written`);
}

export function committedView(
  { committed, version, requestId }: CommitResult<Uint8Array> & { committed: true },
  writes: readonly PlannedWrite[],
) {
  const written = writes.filter(({ type }) => type === 'put').length;
  const deleted = writes.length - written;
  return { committed, version: formatVersion(version), requestId, written, deleted };
}
