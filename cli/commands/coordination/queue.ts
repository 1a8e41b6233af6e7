// `kvctl queue` shows the backlog of the SDK's job queues, and lists, retries and removes their
// dead letters: the jobs that have run out of attempts.

import { KvError } from '../../../src/core/errors.js';
import type { DeadLetter, Kv, Queue, QueueStats } from '../../../src/index.js';
import { KvCommand } from '../../options/kv-command.js';
import { durationArgument, type Settings } from '../../options/settings.js';
import { printable } from '../../output/byte-text.js';
import { formatIsoTime } from '../../output/entry-view.js';
import {
  requireKvError,
  CommandFailure,
  EXIT,
  usageError,
  markIfPartial,
} from '../../output/failure.js';
import { formatDuration, formatItems, joinNames } from '../../output/format.js';
import {
  note,
  numberColumn,
  printFields,
  printRows,
  writeData,
  type Column,
} from '../../output/output.js';
import { createArrayWriter } from '../../output/json-array.js';
import { Progress } from '../../output/progress.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import { formatValuePreview } from '../keys/scan.js';
import { createSubcommand, withNamespace, type NamespaceFlags } from './pattern-command.js';

interface StatusFlags extends NamespaceFlags {
  readonly maxWaiting?: number;
  readonly maxDead?: number;
  /** In milliseconds. */
  readonly maxAge?: number;
}

/** A queue as it appears in JSON output. It is documented in cli/README.md. */
interface QueueView extends QueueStats {
  readonly queue: string;
  readonly oldestId: string | undefined;
}

const MAX_COUNT = 1_000_000_000;
/** How many dead letters are retried or removed concurrently. */
const BATCH_SIZE = 32;
const NAME_ADVICE = 'If you expected some, check the name of the queue and --namespace.';
const RERUN_ADVICE = 'Run the same command again for the rest.';

const STATUS_COLUMNS: readonly Column<QueueView>[] = [
  { title: 'QUEUE', cell: ({ queue }) => queue },
  ...(['waiting', 'delayed', 'running', 'dead'] as const).map((state) =>
    numberColumn<QueueView>(state.toUpperCase(), (view) => String(view[state])),
  ),
  numberColumn('OLDEST AGE', (view) => (view.waiting > 0 ? formatDuration(view.oldestAgeMs) : '')),
  { title: 'OLDEST JOB', cell: ({ oldestId = '' }) => oldestId },
];

/** In a table, `data` is only the start of the job's JSON. */
const DEAD_COLUMNS: readonly Column<DeadLetter<string>>[] = [
  { title: 'ID', cell: ({ id }) => id },
  { title: 'FAILED AT', cell: ({ failedAtMs }) => formatIsoTime(failedAtMs) },
  numberColumn('ATTEMPTS', ({ attempts }) => String(attempts)),
  { title: 'ERROR', cell: ({ error }) => error },
  { title: 'DATA', cell: ({ data }) => data },
];

export function queueCommand(): KvCommand {
  const status = createSubcommand(
    'queue',
    'status',
    'count the jobs of queues, and show the oldest waiting job',
  )
    .argument('[queues...]', 'names of the queues (default: all that are not empty)')
    .count('--max-waiting <n>', 'exit with 10 if a queue has more waiting jobs', 0, MAX_COUNT)
    .count('--max-dead <n>', 'exit with 10 if a queue has more dead letters', 0, MAX_COUNT)
    .option(
      '--max-age <duration>',
      'exit with 10 if a job has been waiting longer',
      durationArgument,
    )
    .details(
      `
A waiting job is due, and its age counts from then. A delayed job is not due yet, which includes
scheduled retries. A dead letter has run out of attempts. The command reads every job, so a large
queue takes a while.

Examples:
  kvctl queue status
  kvctl queue status mail --max-dead 0 --max-age 5m -o json`,
    )
    .run(showStatus);
  const dead = createSubcommand('queue', 'dead', 'list the dead letters of a queue')
    .argument('<queue>', 'name of the queue')
    .count('--limit <n>', 'maximum number of dead letters to list', 1, 100_000, 1_000)
    .details(
      '\nThe table truncates the data; -o json prints it in full.\n\nExample:\n  kvctl queue dead mail',
    )
    .run(listDeadLetters);
  const retry = createDeadLetterCommand(
    { name: 'retry', verb: 'retried', description: 'requeue dead letters as new jobs' },
    async (queue, id) => (await queue.retry(id)) !== undefined,
  );
  const remove = createDeadLetterCommand(
    { name: 'remove', verb: 'removed', description: 'delete dead letters permanently' },
    async (queue, id) => (await loadAdmin(queue)).remove(id, 'dead letter'),
  );
  const command = new KvCommand('queue', 'inspect job queues, and retry or remove dead letters');
  return command.addCommand(status).addCommand(dead).addCommand(retry).addCommand(remove);
}

/**
 * Returns the queue's internal operations for inspection and cleanup. The SDK is imported on
 * demand, so that other commands start quickly.
 */
async function loadAdmin(queue: Queue<unknown>) {
  return (await import('../../../src/client/patterns/queues/queue.js')).getQueueAdmin(queue);
}

async function showStatus(settings: Settings, names: string[], flags: StatusFlags): Promise<void> {
  const views: QueueView[] = [];
  await withNamespace(settings, flags, async (kv) => {
    using progress = new Progress({ verb: 'read', items: 'queues' });
    for await (const queue of names.length > 0 ? names : await listQueueNames(kv)) {
      const { stats, oldestId } = await (await loadAdmin(kv.queue(queue))).inspect();
      progress.update(views.push({ queue, ...stats, oldestId }));
    }
  });
  await printRows(settings.output, STATUS_COLUMNS, views);
  if (
    views.every(({ waiting, delayed, running, dead }) => waiting + delayed + running + dead === 0)
  )
    note(`No jobs found. ${NAME_ADVICE}`);
  const problems = views.flatMap((view) => findExceededLimits(view, flags));
  if (problems.length === 0) return;
  const advice =
    'For a backlog, check the workers. For dead letters, see `kvctl queue dead --help`.';
  throw new CommandFailure(EXIT.overLimit, 'OVER_LIMIT', problems.join('; '), advice);
}

async function listQueueNames(kv: Kv<Uint8Array>): Promise<AsyncIterable<string>> {
  const { listPatternNames } = await import('../../../src/client/patterns/pattern-context.js');
  return listPatternNames(kv, 'queue');
}

function findExceededLimits(view: QueueView, flags: StatusFlags): string[] {
  const { queue, waiting, dead, oldestAgeMs } = view;
  const { maxWaiting = Infinity, maxDead = Infinity, maxAge = Infinity } = flags;
  return [
    waiting > maxWaiting &&
      `${formatItems(waiting, 'waiting job')} (--max-waiting is ${maxWaiting})`,
    dead > maxDead && `${formatItems(dead, 'dead letter')} (--max-dead is ${maxDead})`,
    oldestAgeMs > maxAge &&
      `a job that has waited ${formatDuration(oldestAgeMs)} (--max-age is ${formatDuration(maxAge)})`,
  ].flatMap((problem) => (problem ? `queue ${queue} has ${problem}` : []));
}

async function listDeadLetters(
  settings: Settings,
  name: string,
  flags: NamespaceFlags & { limit: number },
): Promise<void> {
  const { output } = settings;
  // Job data may be large, so JSON is printed as it arrives, and a table keeps only previews.
  const array = createArrayWriter(formatDeadLetter);
  const rows: DeadLetter<string>[] = [];
  let count = 0;
  await withNamespace(settings, flags, async (kv) => {
    for await (const letter of kv.queue(name).deadLetters()) {
      if (count++ === flags.limit) return note('There are more dead letters: raise --limit.');
      if (output === 'json') await writeData(array.entry(letter));
      else if (output === 'jsonl') await writeData(`${formatDeadLetter(letter)}\n`);
      else
        rows.push({
          ...letter,
          data: formatValuePreview(Buffer.from(JSON.stringify(letter.data) ?? '')),
        });
    }
  });
  if (count === 0) note(`No dead letters found. ${NAME_ADVICE}`);
  await (output === 'json' ? writeData(array.end()) : printRows(output, DEAD_COLUMNS, rows));
}

function formatDeadLetter({ failedAtMs, ...letter }: DeadLetter<unknown>): string {
  return JSON.stringify({ ...letter, failedAt: formatIsoTime(failedAtMs) });
}

/** Defines `retry` or `remove`. `apply` returns false if it found nothing to act on. */
function createDeadLetterCommand(
  { name, verb, description }: Record<'name' | 'verb' | 'description', string>,
  apply: (queue: Queue<unknown>, id: string) => Promise<boolean>,
): KvCommand {
  return createSubcommand('queue', name, description)
    .argument('<queue>', 'name of the queue')
    .argument('[ids...]', 'ids from `kvctl queue dead`')
    .option('--all', `${name} all dead letters of the queue`)
    .details(
      `
Prints how many dead letters were ${verb}. An id that is not a dead letter is skipped, and the
command then exits with 3.

Examples:
  kvctl queue ${name} mail welcome-ada
  kvctl queue ${name} mail --all`,
    )
    .run(
      async (
        settings,
        queueName: string,
        ids: string[],
        flags: NamespaceFlags & { all?: true },
      ) => {
        if (flags.all ? ids.length > 0 : ids.length === 0)
          throw usageError('give either the ids of dead letters or --all');
        const { count, skipped } = await withNamespace(settings, flags, async (kv) => {
          const queue = kv.queue(queueName);
          const selected = flags.all ? await listDeadIds(queue) : [...new Set(ids)];
          using interrupt = listenForInterrupt('once');
          return await applyToAll(selected, verb, interrupt.signal, (id) => apply(queue, id));
        });
        await printFields(settings.output, [[verb, String(count)]], { [verb]: count, skipped });
        if (skipped.length === 0) return;
        // Set the exit code instead of throwing. An error would tell the user that the command had
        // no effect, although the other ids were changed.
        const reason =
          name === 'retry' ? 'not a dead letter, or an unreadable one' : 'not a dead letter';
        note(`warning: skipped ${printable(joinNames(skipped))}: ${reason}`);
        process.exitCode = EXIT.notFound;
      },
    );
}

async function listDeadIds(queue: Queue<unknown>): Promise<string[]> {
  using progress = new Progress({ verb: 'found', items: 'dead letters' });
  const ids: string[] = [];
  for await (const { id } of queue.deadLetters()) progress.update(ids.push(id));
  return ids;
}

/**
 * Calls `apply` for each id, in batches. Returns the number of calls that returned true, and the
 * ids for which it returned false. After a failure or Ctrl-C, it finishes the calls in flight, and
 * throws an error that says how many succeeded.
 */
export async function applyToAll(
  ids: readonly string[],
  verb: string,
  signal: AbortSignal,
  apply: (id: string) => Promise<boolean>,
): Promise<{ count: number; skipped: string[] }> {
  using progress = new Progress({ verb, items: 'dead letters', total: ids.length });
  const skipped: string[] = [];
  let count = 0;
  const summarize = () => `${count} of ${formatItems(ids.length, 'dead letter')} ${verb}`;
  for (let start = 0; start < ids.length; start += BATCH_SIZE) {
    if (signal.aborted) throw markIfPartial(interruptedError(summarize(), RERUN_ADVICE), count > 0);
    const batch = ids.slice(start, start + BATCH_SIZE);
    const results = await Promise.all(batch.map((id) => apply(id).catch(requireKvError)));
    count += results.filter((result) => result === true).length;
    skipped.push(...batch.filter((_, index) => results[index] === false));
    progress.update(start + batch.length, count);
    const errors = results.filter((result) => result instanceof KvError);
    const error = errors.find(({ outcome }) => outcome === 'unknown') ?? errors[0];
    if (error === undefined) continue;
    const message = `${summarize()}, then ${batch[results.indexOf(error)]} failed: ${error.message}`;
    // The outcome describes the whole command, which has had an effect if any call succeeded.
    const outcome = count > 0 ? 'unknown' : error.outcome;
    throw new KvError(error.code, message, { outcome, advice: error.advice, cause: error });
  }
  return { count, skipped };
}
