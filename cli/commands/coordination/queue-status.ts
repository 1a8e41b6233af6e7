// `kvctl queue status` counts the jobs of queues, and alerts if they exceed limits.

import { KvError } from '../../../src/core/errors.js';
import type { Kv, QueueStats } from '../../../src/index.js';
import {
  loadQueueAdmin,
  openQueue,
  searchQueues,
  type QueueName,
} from '../../operations/queues.js';
import { inNamespace } from '../../options/connection.js';
import { JOB_STATES } from '../../operations/job-states.js';
import type { KvCommand } from '../../options/kv-command.js';
import { durationArgument, type Settings } from '../../options/settings.js';
import { CommandFailure, EXIT } from '../../output/failure.js';
import { formatCount, formatDuration, formatItems } from '../../output/format.js';
import { note, numberColumn, printEach, type Column } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { createSubcommand, withNamespace, type NamespaceFlags } from './pattern-command.js';
import { NAME_ADVICE } from './queue-command.js';

/** Durations are in milliseconds. */
interface StatusFlags extends NamespaceFlags {
  readonly maxWaiting?: number;
  readonly maxDead?: number;
  readonly maxAge?: number;
  readonly maxRunning?: number;
}

/** A queue as it appears in JSON output. It is documented in cli/README.md. */
interface QueueView extends QueueName, QueueStats {
  readonly oldestId: string | undefined;
  readonly longestRunning: { id: string; worker: string; runningMs: number } | undefined;
}

const MAX_COUNT = 1_000_000_000;
const MAX_NAMED_PROBLEMS = 100;

const NAMESPACE: Column<QueueView> = { title: 'NAMESPACE', cell: ({ namespace }) => namespace };
const COLUMNS: readonly Column<QueueView>[] = [
  { title: 'QUEUE', cell: ({ queue }) => queue },
  ...JOB_STATES.map((state) =>
    numberColumn<QueueView>(state.toUpperCase(), (view) => String(view[state])),
  ),
  numberColumn('OLDEST AGE', (view) => (view.waiting > 0 ? formatDuration(view.oldestAgeMs) : '')),
  { title: 'OLDEST JOB', cell: ({ oldestId = '' }) => oldestId },
  numberColumn('LONGEST RUN', ({ longestRunning: job }) =>
    job ? formatDuration(job.runningMs) : '',
  ),
  { title: 'RUNNING JOB', cell: ({ longestRunning }) => longestRunning?.id ?? '' },
  { title: 'WORKER', cell: ({ longestRunning }) => longestRunning?.worker ?? '' },
];

export function statusCommand(): KvCommand {
  return createSubcommand(
    'queue',
    'status',
    'count the jobs of queues, and show those that have waited and run longest',
  )
    .argument('[queues...]', 'names of the queues (default: all that are not empty)')
    .count('--max-waiting <n>', 'exit with 10 if a queue has more waiting jobs', 0, MAX_COUNT)
    .count('--max-dead <n>', 'exit with 10 if a queue has more dead letters', 0, MAX_COUNT)
    .option(
      '--max-age <duration>',
      'exit with 10 if a job has been waiting longer',
      durationArgument,
    )
    .option(
      '--max-running <duration>',
      'exit with 10 if an attempt has been running longer',
      durationArgument,
    )
    .details(
      `
A waiting job is due, and its age counts from then. A delayed job is not due yet, which includes
scheduled retries. A dead letter has run out of attempts. The command reads every job, so a large
queue takes a while. Workers older than 0.12.0 record no start, so --max-running misses their jobs.

Without names and --namespace, it covers all namespaces, and reads the name of every other key in
the cluster to find them. For frequent checks, give either. --namespace '' selects the queues that
are in no namespace.

Examples:
  kvctl queue status
  kvctl queue status mail --max-dead 0 --max-age 5m --max-running 10m -o json`,
    )
    .run(showStatus);
}

async function showStatus(settings: Settings, names: string[], flags: StatusFlags): Promise<void> {
  const isSearch = names.length === 0 && flags.namespace === undefined;
  const namespace = flags.namespace ?? '';
  const problems: string[] = [];
  let [hasJobs, problemCount] = [false, 0];
  async function* inspectAll(kv: Kv<Uint8Array>): AsyncGenerator<QueueView> {
    using progress = new Progress({ verb: 'read', items: isSearch ? 'keys' : 'queues' });
    let count = 0;
    for await (const name of isSearch ? findAll(kv, progress) : listIn(kv, namespace, names)) {
      const { stats, ...jobs } = await (await loadQueueAdmin(openQueue(kv, name))).inspect();
      const view = { queue: name.queue, namespace: name.namespace, ...stats, ...jobs };
      hasJobs ||= JOB_STATES.some((state) => stats[state] > 0);
      for (const problem of findExceededLimits(view, flags))
        if (++problemCount <= MAX_NAMED_PROBLEMS) problems.push(problem);
      if (!isSearch) progress.update(++count);
      progress.clear();
      yield view;
    }
  }
  // Scripts rely on the positions of raw columns.
  const tableColumns = isSearch ? [NAMESPACE, ...COLUMNS] : COLUMNS;
  const columns = settings.output === 'raw' ? [...COLUMNS, NAMESPACE] : tableColumns;
  await withNamespace(settings, {}, (kv) => printEach(settings.output, columns, inspectAll(kv)));
  if (!hasJobs) note(isSearch ? 'No jobs found.' : `No jobs found. ${NAME_ADVICE}`);
  if (problemCount === 0) return;
  if (problemCount > problems.length)
    problems.push(`and ${formatCount(problemCount - problems.length)} more`);
  const advice =
    'For a backlog or a long run, check the workers, and see `kvctl queue cancel --help`. For dead letters, run `kvctl queue dead QUEUE`. The manual has a runbook under "A job is stuck".';
  throw new CommandFailure(EXIT.overLimit, 'OVER_LIMIT', problems.join('; '), advice);
}

/** Yields the named queues of a namespace, or all of them if there are no names. */
async function* listIn(
  kv: Kv<Uint8Array>,
  namespace: string,
  names: readonly string[] = [],
): AsyncGenerator<QueueName> {
  const { listPatternNames } = await import('../../../src/client/patterns/pattern-context.js');
  const queues = names.length > 0 ? names : listPatternNames(inNamespace(kv, namespace), 'queue');
  for await (const queue of queues) yield { namespace, queue };
}

/** Yields the queues of all namespaces. A role that may not search them gets those in none. */
async function* findAll(kv: Kv<Uint8Array>, progress: Progress): AsyncGenerator<QueueName> {
  const advice = 'Give --namespace, the names of the queues, or both.';
  let hasRead = false;
  try {
    for await (const { found, keys } of searchQueues(kv)) {
      hasRead = true;
      progress.update(keys);
      if (found) yield found;
    }
    return;
  } catch (error) {
    if (hasRead || !isForbidden(error)) throw error;
  }
  try {
    yield* listIn(kv, /* namespace */ '');
  } catch (error) {
    if (!isForbidden(error)) throw error;
    throw new KvError(error.code, error.message, { advice, cause: error });
  }
  progress.note(
    'warning: this identity may not read all keys, so queues in namespaces are left out. To see them, give --namespace.',
  );
}

function isForbidden(error: unknown): error is KvError {
  return error instanceof KvError && error.code === 'FORBIDDEN';
}

function findExceededLimits(view: QueueView, flags: StatusFlags): string[] {
  const { queue, namespace, waiting, dead, oldestAgeMs, longestRunning: job } = view;
  const { maxWaiting = Infinity, maxDead = Infinity } = flags;
  const { maxAge = Infinity, maxRunning = Infinity } = flags;
  const name = namespace === '' ? queue : `${queue} in namespace ${namespace}`;
  return [
    waiting > maxWaiting &&
      `${formatItems(waiting, 'waiting job')} (--max-waiting is ${maxWaiting})`,
    dead > maxDead && `${formatItems(dead, 'dead letter')} (--max-dead is ${maxDead})`,
    oldestAgeMs > maxAge &&
      `a job that has waited ${formatDuration(oldestAgeMs)} (--max-age is ${formatDuration(maxAge)})`,
    job &&
      job.runningMs > maxRunning &&
      `the job ${job.id}, which has run for ${formatDuration(job.runningMs)} on worker ${job.worker} (--max-running is ${formatDuration(maxRunning)})`,
  ].flatMap((problem) => (problem ? `queue ${name} has ${problem}` : []));
}
