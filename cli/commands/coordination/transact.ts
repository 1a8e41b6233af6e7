// `kvctl transact` reads checks, puts and deletes as JSON lines, and commits them as one atomic
// transaction. It reads and validates the whole input before it writes anything.

import { toLatin1 } from '../../../src/core/bytes.js';
import { invalidArgument, KvError } from '../../../src/core/errors.js';
import { formatVersion, parseVersion } from '../../../src/core/records/version.js';
import {
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
} from '../../../src/core/transactions/transaction.js';
import type { CommitResult, Transaction } from '../../../src/index.js';
import { withKv } from '../../options/connection.js';
import { usageError } from '../../output/failure.js';
import { parseOperation, readOperations } from '../keys/batch-line.js';
import { UnreadableInputError } from '../../input/unreadable-input-error.js';
import type { InputRecord } from '../../input/record-assembler.js';
import { openInput } from '../../input/input.js';
import { bytesToJson, jsonToBytes } from '../../output/byte-text.js';
import { comparisonFailedError, requireLinearizable } from '../keys/cas-view.js';
import { entryView } from '../../output/entry-view.js';
import { printFields, printView, type Format } from '../../output/output.js';
import { dryRunOption, Preview, type PlannedWrite } from '../../output/preview.js';
import { encodingOption } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

type Fields = Record<string, unknown>;

interface TransactOptions {
  readonly encoding?: string;
  readonly dryRun?: true;
}

/** Allows one check and one write for each key. */
const MAX_LINES = 2 * MAX_TRANSACTION_KEYS;

export function transactCommand(): KvCommand {
  return new KvCommand('transact', 'check and update several keys in one atomic transaction')
    .argument('[file]', 'file of checks and writes, or - for standard input (the default)')
    .addOption(encodingOption())
    .addOption(dryRunOption())
    .details(
      `
The input is one transaction of up to ${MAX_TRANSACTION_KEYS} keys. Each line is one of:
  {"op":"check","key":"a","value":"5"}  or check "version":"..." or "absent":true
  {"op":"put","key":"a","value":"4"}    add "ttl":"30s" to make the value expire
  {"op":"del","key":"a"}
Write binary data as {"base64":"..."}. A JSON array of these objects is also accepted, and is safer
in a pipe: a truncated array is rejected, whereas a truncated list of lines would be committed.

Checks apply to the values before the transaction. If a check fails, the command writes nothing and
exits with 4. --dry-run does not evaluate the checks; it lists what would change if they passed.

Example:
  printf '%s\\n' '{"op":"check","key":"order/1","absent":true}' \\
    '{"op":"put","key":"order/1","value":"placed"}' '{"op":"del","key":"cart/9"}' | kvctl transact`,
    )
    .run(async (settings, file: string | undefined, { encoding, dryRun }: TransactOptions) => {
      requireLinearizable(settings, 'a transaction');
      const lines = await readLines(file, encoding).catch((error: unknown) => {
        if (!(error instanceof UnreadableInputError)) throw error;
        const advice = 'See --help for the input format and --encoding.';
        throw new UnreadableInputError(`${error.message}; nothing was written`, advice);
      });
      await withKv(settings, async (kv) => {
        const transaction = kv.transaction();
        const allWrites = lines.flatMap((record) => addLine(transaction, record));
        // If a key is written several times, the last write wins.
        const writes = [
          ...new Map(allWrites.map((write) => [toLatin1(write.key), write])).values(),
        ];
        if (!dryRun) return printCommit(settings.output, await transaction.commit(), writes);
        // A dry run does not commit, so it must check the size limit itself.
        const bytes = writes.reduce((sum, { value }) => sum + (value?.length ?? 0), 0);
        if (bytes > MAX_TRANSACTION_BYTES)
          throw invalidArgument(
            'values',
            `${bytes} bytes in total, the limit is ${MAX_TRANSACTION_BYTES}`,
          );
        const preview = new Preview(settings.output);
        // `simulate` reads the key, and prints what the write would do to it.
        for (const write of writes) await preview.simulate(kv, write);
        await preview.end();
      });
    });
}

async function readLines(file?: string, encoding?: string): Promise<InputRecord[]> {
  const input = openInput(file, 'name a file, or pipe the transaction in');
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

/** Prints the result of the commit. Throws if a check failed. */
async function printCommit(
  format: Format,
  result: CommitResult<Uint8Array>,
  writes: readonly PlannedWrite[],
): Promise<void> {
  const { committed, requestId } = result;
  if (result.committed) {
    const version = formatVersion(result.version);
    const written = writes.filter(({ type }) => type === 'put').length;
    const deleted = writes.length - written;
    const fields = Object.entries({
      version,
      request: requestId,
      written: String(written),
      deleted: String(deleted),
    });
    return printFields(format, fields, { committed, version, requestId, written, deleted });
  }
  const { key, found } = result;
  const view = { committed, key: bytesToJson(key), requestId, found: found && entryView(found) };
  await printView(format, view, '');
  throw comparisonFailedError(key, found);
}
