// `kvctl transact` reads checks and writes as JSON lines, and commits them as one atomic
// transaction. It reads and validates the whole input before it writes anything.

import { invalidArgument } from '../../../src/core/errors.js';
import {
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
} from '../../../src/core/transactions/transaction.js';
import type { CommitResult } from '../../../src/index.js';
import { withKv } from '../../options/connection.js';
import {
  committedView,
  JsonTransaction,
  readTransactionLines,
} from '../../operations/transaction-json.js';
import { UnreadableInputError } from '../../input/unreadable-input-error.js';
import { openInput } from '../../input/input.js';
import { bytesToJson } from '../../output/byte-text.js';
import { comparisonFailedError, requireLinearizable } from '../keys/cas-view.js';
import { entryView } from '../../output/entry-view.js';
import { CommandFailure, EXIT } from '../../output/failure.js';
import { note, printFields, printView, type Format } from '../../output/output.js';
import { dryRunOption, Preview } from '../../output/preview.js';
import { encodingOption } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

interface TransactOptions {
  readonly encoding?: string;
  readonly dryRun?: true;
}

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
  {"op":"add","queue":"mail","data":{}}          a job; optional: "namespace", "id", "delay", "runAt",
                                                 "keepId", "replace", "cron", "timeZone"
  {"op":"append","stream":"log","events":[{}]}   optional: "expected" (its length), "namespace"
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
      const input = openInput(file, 'name a file, or pipe the transaction in');
      const lines = await readTransactionLines(input, encoding).catch((error: unknown) => {
        if (!(error instanceof UnreadableInputError)) throw error;
        const advice = 'See --help for the input format and --encoding.';
        throw new UnreadableInputError(`${error.message}; nothing was written`, advice);
      });
      await withKv(settings, async (kv) => {
        const parsed = new JsonTransaction(kv, lines);
        if (!dryRun) return printCommit(settings.output, await parsed.transaction.commit(), parsed);
        // A dry run does not commit, so it must check the size limit itself.
        const { writes, valueBytes: bytes } = parsed;
        if (bytes > MAX_TRANSACTION_BYTES)
          throw invalidArgument(
            'values',
            `${bytes} bytes in total, the limit is ${MAX_TRANSACTION_BYTES}`,
          );
        const preview = new Preview(settings.output);
        // `simulate` reads the key, and prints what the write would do to it.
        for (const write of writes) await preview.simulate(kv, write);
        await preview.end();
        // `inserts` describes the jobs and appends, whose keys the preview does not list.
        for (const insert of parsed.inserts) note(`It would also ${insert}.`);
      });
    });
}

/** Prints the result of the commit. Throws if a check failed. */
async function printCommit(
  format: Format,
  result: CommitResult<Uint8Array>,
  parsed: JsonTransaction,
): Promise<void> {
  const { committed, requestId } = result;
  if (result.committed) {
    const view = committedView(result, parsed.effects);
    const { version, written, deleted, jobs = [], appends = [] } = view;
    const fields = Object.entries({
      version,
      request: requestId,
      written: String(written),
      deleted: String(deleted),
    });
    for (const { id, added, state } of jobs)
      fields.push(['job', added ? id : `${id} was not added: its id is in use (${state})`]);
    for (const { length } of appends) fields.push(['stream length', String(length)]);
    return printFields(format, fields, view);
  }
  // The commit has failed. Either a stream does not have the length that an append expects, or a
  // check on a key has failed.
  const conflict = parsed.findWrongLength();
  if (conflict !== undefined) {
    await printView(format, { committed, requestId, ...conflict }, '');
    const message = `the stream ${JSON.stringify(conflict.stream)} has the length ${conflict.length}, not the expected one; nothing was written`;
    throw new CommandFailure(
      EXIT.conflict,
      'LOST',
      message,
      'Read the newer events, and decide again.',
    );
  }
  const { key, found } = result;
  const view = { committed, key: bytesToJson(key), requestId, found: found && entryView(found) };
  await printView(format, view, '');
  throw comparisonFailedError(key, found);
}
