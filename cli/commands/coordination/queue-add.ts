// `kvctl queue add` adds one job from the command line, or many from JSON lines.

import { InvalidArgumentError } from 'commander';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import type { AddOptions, NewJob, Queue } from '../../../src/index.js';
import type { InputRecord } from '../../input/input-record.js';
import { openInput, type Input } from '../../input/input.js';
import { parseJson } from '../../input/json-text.js';
import { readOperations } from '../../operations/batch-line.js';
import { findJsonLoss } from '../../operations/json-loss.js';
import { parseJob } from '../../operations/transaction-json.js';
import type { KvCommand } from '../../options/kv-command.js';
import { createDurationParser, TTL_RULE, type Settings } from '../../options/settings.js';
import {
  CommandFailure,
  errorView,
  exitCodeOf,
  markIfPartial,
  usageError,
} from '../../output/failure.js';
import { formatItems, parseIsoTime } from '../../output/format.js';
import { note, printFields } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import type { NamespaceFlags } from './pattern-command.js';
import { createQueueCommand, withQueue } from './queue-command.js';

/** The options of a job, named as commander and the input lines name them. Times are in ms. */
interface JobFields extends Pick<AddOptions, 'id' | 'replace' | 'cron' | 'timeZone'> {
  readonly delay?: number;
  readonly runAt?: number;
  readonly keepId?: number;
}

interface AddFlags extends NamespaceFlags, JobFields {
  readonly file?: string;
}

/** After a failure, up to this many jobs may or may not have been stored. */
const BATCH_JOBS = 500;
const LINE_FORM = 'A line has the form {"data":...}: see `kvctl queue add --help`.';

const durationField = createDurationParser(0, MAX_TTL_MS, TTL_RULE);

export function addCommand(): KvCommand {
  return createQueueCommand('add', 'add a job, or many from JSON lines')
    .argument('[data]', "the job's data as JSON (default: read jobs from --file or standard input)")
    .option('--id <id>', 'add nothing while a waiting, delayed or running job has this id')
    .option('--delay <duration>', 'run the job after this time', durationField)
    .option('--run-at <time>', 'run the job from this time, in ISO 8601 with a zone', timeField)
    .option('--replace', 'replace a job with the same id; a running one ends its attempt first')
    .option('--keep-id <duration>', 'keep the id in use for this long after success', durationField)
    .option('--cron <expression>', 'repeat the job at these times; requires an id')
    .option('--time-zone <name>', 'IANA time zone of --cron (default: UTC)')
    .option('--file <file>', 'read jobs from this file, or - for standard input')
    .details(
      `
Prints the job's id and state, and whether it was added. An id that is in use is not an error. A
dead letter with the same id is replaced. The application's schema is checked only by its workers.

Without data, each input line is a job, and only "data" is required:
  {"data":{"to":"ada"},"id":"welcome-ada","delay":"5m"}
The other fields are runAt, replace, keepId, cron and timeZone. Options set their defaults. The jobs
are not added atomically: the command stops at an invalid line, and says how many are stored.

Examples:
  kvctl queue add mail '{"to":"ada"}' --id welcome-ada --delay 5m
  kvctl queue add reports '"daily"' --id daily --cron '30 2 * * *' --time-zone Europe/Berlin
  kvctl queue add mail --file jobs.jsonl`,
    )
    .run(async (settings, name: string, data: string | undefined, flags: AddFlags) => {
      if (data !== undefined && flags.file !== undefined)
        throw usageError('give either the data of one job or --file');
      if (data !== undefined) return addOne(settings, name, data, flags);
      if (flags.id !== undefined)
        throw usageError('--id: needs the data of one job', 'In JSON lines, give each an "id".');
      const input = openInput(flags.file, 'give the data of a job or --file, or pipe jobs in');
      const counts = await withQueue(settings, name, flags, (queue) => addAll(queue, input, flags));
      const fields = Object.entries(counts).map(([field, count]) => [field, `${count}`] as const);
      return printFields(settings.output, fields, counts);
    });
}

async function addOne(settings: Settings, name: string, json: string, flags: AddFlags) {
  const parsed = parseJson(json);
  if (!parsed.ok)
    throw usageError(`data: ${parsed.reason}`, `Text needs double quotes, as in '"hello"'.`);
  const loss = findJsonLoss(json);
  if (loss !== undefined) throw usageError(`data: ${loss}`);
  const result = await withQueue(settings, name, flags, (queue) =>
    queue.tryAdd(parsed.value, toAddOptions(flags)).catch((error: unknown) => {
      const [, field = '', problem] = /^(\w+?)(?:Ms)?: (.*)/s.exec(describeInvalid(error)) ?? [];
      if (!Object.hasOwn(flags, field)) throw error;
      throw usageError(`--${field.replace(/[A-Z]/, '-$&').toLowerCase()}: ${problem}`);
    }),
  );
  const { id, added, state } = result;
  const fields = Object.entries({ id, added: added ? 'yes' : 'no', state });
  await printFields(settings.output, fields, { id, added, state });
  if (!added && flags.cron === undefined)
    note('The id is in use, so nothing was added. To add the job anyway, use --replace.');
}

/** Adds the jobs of the input. `skipped` counts those whose id was in use. */
async function addAll(queue: Queue<unknown>, input: Input, defaults: JobFields) {
  using progress = new Progress({ verb: 'added', items: 'jobs', total: input.stats?.size });
  using stopped = listenForInterrupt('once', (name) => interruptedError(`${name}: stopped`));
  const { signal } = stopped;
  // The loop may be waiting for more input.
  signal.addEventListener('abort', () => input.chunks.destroy());
  let [stored, added, lastLine] = [0, 0, 0];
  try {
    for await (const records of await readOperations(input, /* encoding */ undefined)) {
      for (let from = 0; from < records.length; from += BATCH_JOBS) {
        signal.throwIfAborted();
        const batch = records.slice(from, from + BATCH_JOBS);
        added += await addBatch(queue, batch, defaults);
        const { line, endByte } = batch.at(-1) as InputRecord;
        [stored, lastLine] = [stored + batch.length, line];
        progress.update(endByte, added);
      }
    }
  } catch (error) {
    // A batch that fails during an interrupt leaves more in doubt than the interrupt does.
    const cause: unknown = signal.aborted && !(error instanceof KvError) ? signal.reason : error;
    throw describeStop(cause, stored, lastLine);
  }
  return { added, skipped: stored - added };
}

/** Adds nothing if one of the records is malformed. */
async function addBatch(queue: Queue<unknown>, records: InputRecord[], defaults: JobFields) {
  const jobs = records.map((record) => parseJobLine(record, defaults));
  return queue.addMany(jobs).catch((error: unknown) => {
    const [, index, field, problem] =
      /^jobs\[(\d+)\]\.(\w+?)(?:Ms)?\b(.*)/s.exec(describeInvalid(error)) ?? [];
    if (index === undefined) throw error;
    throw usageError(`line ${records[Number(index)]?.line}: ${field}${problem}`, '');
  });
}

function parseJobLine(record: InputRecord, defaults: JobFields): NewJob<unknown> {
  const invalid = (problem: string, advice = '') =>
    usageError(`line ${record.line}: ${problem}`, advice);
  if ('problem' in record) throw invalid(record.problem);
  const loss = findJsonLoss(record.text);
  if (loss !== undefined) throw invalid(loss);
  const fields = Object(record.value) as Record<string, unknown>;
  if (fields['data'] === undefined) throw invalid('has no "data"', LINE_FORM);
  try {
    const given = Object.entries(parseJob(fields)).filter(([, value]) => value !== undefined);
    return { ...toAddOptions(defaults), ...(Object.fromEntries(given) as NewJob<unknown>) };
  } catch (error) {
    throw invalid((error as Error).message, LINE_FORM);
  }
}

/** Restates an error with the place from which the user can continue. */
function describeStop(cause: unknown, stored: number, lastLine: number): CommandFailure {
  const view = errorView(cause);
  const isInDoubt = view.outcome === 'unknown';
  // `addMany` counts within its batch, which would mislead.
  const message = view.message.replace(/ \(the first \d+ jobs are stored.*\)$/, '');
  const advice = [
    cause instanceof CommandFailure && cause.code === 'USAGE' && cause.advice,
    stored > 0 &&
      `The input is stored up to line ${lastLine} (${formatItems(stored, 'job')}). Run the command again with the rest.`,
    stored === 0 && !isInDoubt && 'No job was added.',
    isInDoubt &&
      `Up to ${BATCH_JOBS} ${stored > 0 ? 'more ' : ''}jobs may be stored. A job that you send again may run twice. An id with keepId prevents that, unless the job has replace or has become a dead letter.`,
  ].filter(Boolean);
  const failure = new CommandFailure(exitCodeOf(cause), view.code, message, advice.join(' '), {
    cause,
  });
  return markIfPartial(failure, stored > 0 || isInDoubt);
}

function toAddOptions(fields: JobFields): AddOptions {
  const { id, delay, runAt, replace, keepId, cron, timeZone } = fields;
  const date = runAt === undefined ? undefined : new Date(runAt);
  return { id, delayMs: delay, runAt: date, replace, keepIdMs: keepId, cron, timeZone };
}

/** Returns the message if the SDK has refused an argument, and otherwise nothing. */
function describeInvalid(error: unknown): string {
  return error instanceof KvError && error.code === 'INVALID_ARGUMENT' ? error.message : '';
}

function timeField(text: string): number {
  const atMs = parseIsoTime(text);
  if (atMs !== undefined) return atMs;
  throw new InvalidArgumentError('It must be a time with a zone, such as 2030-01-31T09:00Z.');
}
