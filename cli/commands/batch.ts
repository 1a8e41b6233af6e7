import type { Kv } from '../../src/index.js';
import { parseOperation, problemLine, readOperations, resultLine } from '../import/batch-line.js';
import { withKv } from '../connection.js';
import { openInput } from '../input.js';
import { note, writeData } from '../output/output.js';
import type { InputRecord } from '../import/record-assembler.js';
import { countArgument, encodingOption } from '../settings.js';
import { EXIT } from '../failure.js';
import { KvCommand } from '../kv-command.js';

export function batchCommand(): KvCommand {
  return new KvCommand('batch', 'run many operations, one JSON object per line')
    .argument('[file]', 'file of operations (default, and -: standard input)')
    .option(
      '--at-once <n>',
      'operations that run at the same time, 1 to 10000',
      countArgument(1, 10_000),
      1_000,
    )
    .addOption(encodingOption())
    .details(
      `
Each line is one of
  {"op":"put","key":"a","value":"b"}    with "ttl":"30s" the value expires after that time
  {"op":"get","key":"a"}
  {"op":"del","key":"a"}
Write bytes that are not text as {"base64":"..."}. A JSON array of such objects works too.

Each operation is answered by one line of JSON, in the same order, whatever -o says.
A batch is not a transaction: operations run at the same time, and some may fail. With --at-once 1,
each waits for the one before. Exit code 1: some operations failed.

Example:
  printf '%s\\n' '{"op":"put","key":"a","value":"1"}' '{"op":"get","key":"b"}' | kvctl batch`,
    )
    .run(async (settings, file: string | undefined, options: BatchOptions) => {
      const input = openInput(file, 'name a file of operations, or pipe them in');
      const counts: Counts = { lines: 0, failed: 0, unknown: 0 };
      await withKv(settings, async (kv) => {
        for await (const records of await readOperations(input, options.encoding))
          await answer(kv, records, options.atOnce, counts);
      });
      const { lines, failed, unknown } = counts;
      if (failed === 0) return;
      const doubt = unknown === 0 ? '' : `; ${unknown} of them may have taken effect`;
      note(`${failed} of ${lines} operations failed${doubt}`);
      process.exitCode = EXIT.error;
    });
}

interface BatchOptions {
  readonly atOnce: number;
  readonly encoding?: string;
}

interface Counts {
  lines: number;
  failed: number;
  /** Failed operations that may have taken effect. */
  unknown: number;
}

/** Runs `lines`, `atOnce` at a time, and prints one answer per line, in order. */
async function answer(
  kv: Kv<Uint8Array>,
  lines: readonly InputRecord[],
  atOnce: number,
  counts: Counts,
): Promise<void> {
  counts.lines += lines.length;
  for (let from = 0; from < lines.length; from += atOnce) {
    const part = lines.slice(from, from + atOnce).map((record) => {
      const parsed = 'problem' in record ? record : parseOperation(record.value);
      return { line: record.line, parsed };
    });
    const operations = part.flatMap(({ parsed }) => ('problem' in parsed ? [] : [parsed]));
    const results = operations.length === 0 ? [] : await kv.batch(operations);
    let next = 0;
    let answers = '';
    for (const { line, parsed } of part) {
      if ('problem' in parsed) {
        counts.failed++;
        answers += problemLine(line, parsed.problem);
        continue;
      }
      const result = results[next++];
      if (result === undefined) continue;
      if (!result.ok) {
        counts.failed++;
        if (result.error.outcome === 'unknown') counts.unknown++;
      }
      answers += resultLine(parsed, result);
    }
    await writeData(answers);
  }
}
