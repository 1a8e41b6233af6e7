// `kvctl batch` reads gets, puts and deletes as JSON lines, runs them concurrently in groups, and
// prints one result line for each. A batch is not atomic.

import type { BatchResult, Kv } from '../../../src/index.js';
import {
  parseBatchLine,
  formatProblemLine,
  readOperations,
  formatResultLine,
} from '../../operations/batch-line.js';
import { withKv } from '../../options/connection.js';
import { openInput, type Input } from '../../input/input.js';
import { printable } from '../../output/byte-text.js';
import {
  dryRunOption,
  formatWriteCounts,
  Preview,
  MAX_DRY_RUN_CONCURRENCY,
} from '../../output/preview.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import { note, writeData } from '../../output/output.js';
import type { InputRecord } from '../../input/input-record.js';
import { encodingOption, type Settings } from '../../options/settings.js';
import { requireKvError, EXIT, markIfPartial } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';

const DEFAULT_AT_ONCE = 1_000;
const MAX_AT_ONCE = 10_000;

export function batchCommand(): KvCommand {
  return new KvCommand('batch', 'run many operations from a file, one JSON object per line')
    .argument('[file]', 'input file, or - for standard input (the default)')
    .count(
      '--at-once <n>',
      'number of concurrent operations, 1 to 10000',
      1,
      MAX_AT_ONCE,
      DEFAULT_AT_ONCE,
    )
    .addOption(encodingOption())
    .addOption(dryRunOption())
    .details(
      `
Each input line has one of these forms:
  {"op":"put","key":"a","value":"b"}    add "ttl":"30s" to make the value expire
  {"op":"get","key":"a"}
  {"op":"del","key":"a"}
Write binary data as {"base64":"..."}. A JSON array of these objects is also accepted.

Prints one JSON line per operation, in input order, regardless of -o. The numbers of written and
deleted keys go to stderr.

A batch is not a transaction: operations run concurrently and can fail independently. Use --at-once
1 to run them sequentially. Exits with 1 if any operation failed.

Example:
  printf '%s\\n' '{"op":"put","key":"a","value":"1"}' '{"op":"get","key":"b"}' | kvctl batch`,
    )
    .run(async (settings, file: string | undefined, options: BatchOptions) => {
      const input = openInput(file, 'name a file of operations, or pipe them in');
      await (options.dryRun ? previewBatch : runBatch)(settings, input, options);
    });
}

async function runBatch(settings: Settings, input: Input, options: BatchOptions): Promise<void> {
  const runner = new BatchRunner();
  await withKv(settings, async (kv) => {
    using stopped = listenForInterrupt('once', (name) => interruptedError(`${name}: stopped`));
    const { signal } = stopped;
    // Close the input, because the loop may be waiting for more data.
    signal.addEventListener('abort', () => input.chunks.destroy());
    try {
      for await (const records of await readOperations(input, options.encoding)) {
        for (let from = 0; from < records.length; from += options.atOnce) {
          signal.throwIfAborted();
          await writeData(await runner.run(records.slice(from, from + options.atOnce), kv));
        }
      }
    } catch (error) {
      // If any write was sent, the error must say that the command may have changed data.
      throw markIfPartial(signal.aborted ? signal.reason : error, runner.writesSent > 0);
    } finally {
      if (runner.writesSent > 0) note(`${formatWriteCounts(runner)}.`);
    }
  });
  const { lines, failed, unknownOutcomes } = runner;
  if (failed === 0) return;
  const unknownNote =
    unknownOutcomes === 0 ? '' : `; ${unknownOutcomes} of them may have taken effect`;
  note(`${failed} of ${lines} operations failed${unknownNote}`);
  process.exitCode = EXIT.error;
}

async function previewBatch(settings: Settings, input: Input, options: BatchOptions) {
  const preview = new Preview(settings.output);
  await withKv(settings, async (kv) => {
    for await (const records of await readOperations(input, options.encoding)) {
      for (let from = 0; from < records.length; from += MAX_DRY_RUN_CONCURRENCY) {
        const group = records.slice(from, from + MAX_DRY_RUN_CONCURRENCY);
        const problems = await Promise.all(group.map((record) => previewLine(kv, preview, record)));
        for (const [index, problem] of problems.entries()) {
          if (problem === undefined) continue;
          note(`line ${group[index]?.line} would fail: ${printable(problem)}`);
          process.exitCode = EXIT.error;
        }
      }
    }
  });
  await preview.end();
}

/** Adds the line's write to the preview. Returns a message if the line is invalid. */
async function previewLine(
  kv: Kv<Uint8Array>,
  preview: Preview,
  record: InputRecord,
): Promise<string | undefined> {
  const operation = parseBatchLine(record);
  if ('problem' in operation) return operation.problem;
  try {
    if (operation.type !== 'get')
      await preview.simulate(kv, { ...operation, key: operation.key as Uint8Array });
    return undefined;
  } catch (error) {
    if (requireKvError(error).code !== 'INVALID_ARGUMENT') throw error;
    return requireKvError(error).message;
  }
}

interface BatchOptions {
  readonly atOnce: number;
  readonly encoding?: string;
  readonly dryRun?: true;
}

/** Runs groups of input lines, and counts their outcomes. */
class BatchRunner {
  lines = 0;
  failed = 0;
  /** The number of failed operations that may have taken effect. */
  unknownOutcomes = 0;
  /**
   * The number of puts and deletes that were sent. `written` and `deleted` count those that took
   * effect.
   */
  writesSent = 0;
  written = 0;
  deleted = 0;

  /** Runs the records concurrently, and returns one result line for each, in order. */
  async run(records: readonly InputRecord[], kv: Kv<Uint8Array>): Promise<string> {
    this.lines += records.length;
    const parsed = records.map((record) => parseBatchLine(record));
    const operations = parsed.flatMap((record) => ('problem' in record ? [] : [record]));
    const results = operations.length === 0 ? [] : await kv.batch(operations);
    // `results` has no entries for invalid lines, so it needs its own index.
    let nextResultIndex = 0;
    const lines = parsed.map((operation, index) => {
      if ('problem' in operation) {
        this.failed++;
        return formatProblemLine((records[index] as InputRecord).line, operation.problem);
      }
      const result = results[nextResultIndex++] as BatchResult<Uint8Array>;
      if (!result.ok) this.failed++;
      if (!result.ok && result.error.outcome === 'unknown') this.unknownOutcomes++;
      if (operation.type !== 'get') this.writesSent++;
      // A write is shadowed, and has no effect, if the key already has a newer version.
      if (result.ok && result.type !== 'get' && result.written.shadowedBy === undefined)
        this[result.type === 'put' ? 'written' : 'deleted']++;
      return formatResultLine(operation, result);
    });
    return lines.join('');
  }
}
