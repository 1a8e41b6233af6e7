// The subcommands of `kvctl queue` that read the jobs of one queue: `list`, `get`, `dead` and
// `wait`.

import type { JobInfo, JobState, Queue } from '../../../src/index.js';
import { JOB_STATES } from '../../operations/job-states.js';
import { jobView, type JobTimes } from '../../operations/queues.js';
import type { KvCommand } from '../../options/kv-command.js';
import { createDurationParser, type Settings } from '../../options/settings.js';
import { notFoundError } from '../../output/failure.js';
import { note, numberColumn, printEach, printFields, type Column } from '../../output/output.js';
import { formatValuePreview } from '../keys/scan.js';
import type { NamespaceFlags } from './pattern-command.js';
import { createQueueCommand, NAME_ADVICE, withQueue } from './queue-command.js';

interface ListFlags extends NamespaceFlags {
  readonly state?: JobState;
  readonly limit: number;
  readonly after?: string;
}

/** A job or dead letter as it appears in JSON output. It is documented in cli/README.md. */
type JobView = Omit<JobInfo<unknown>, 'state'> & JobTimes & { state?: JobState; next?: string };

const DEFAULT_LIMIT = 1_000;
const PAGE_JOBS = 1_000;
const DAY_MS = 86_400_000;
const PREVIEW_HELP = 'The table truncates the data; -o json prints it in full.';

const ID: Column<JobView> = { title: 'ID', cell: ({ id }) => id };
const ATTEMPTS = numberColumn<JobView>('ATTEMPTS', ({ attempts }) => String(attempts));
const ERROR: Column<JobView> = { title: 'ERROR', cell: ({ error = '' }) => error };
const DATA: Column<JobView> = {
  title: 'DATA',
  cell: ({ data }) => formatValuePreview(Buffer.from(JSON.stringify(data) ?? '')),
};
const JOB_COLUMNS: readonly Column<JobView>[] = [
  ID,
  { title: 'STATE', cell: ({ state = '' }) => state },
  { title: 'TIME', cell: (job) => job.runAt ?? job.startedAt ?? job.failedAt ?? '' },
  ATTEMPTS,
  { title: 'WORKER', cell: ({ worker = '' }) => worker },
  { title: 'CRON', cell: ({ cron, timeZone }) => (cron ? `${cron} ${timeZone}` : '') },
  ERROR,
  DATA,
];
const DEAD_COLUMNS: readonly Column<JobView>[] = [
  ID,
  { title: 'FAILED AT', cell: ({ failedAt = '' }) => failedAt },
  ATTEMPTS,
  ERROR,
  DATA,
];

export function listCommand(): KvCommand {
  return createQueueCommand('list', 'list the jobs of a queue')
    .choice('--state <state>', 'list only the jobs in this state', JOB_STATES)
    .count('--limit <n>', 'maximum number of jobs to list', 1, 1_000_000_000, DEFAULT_LIMIT)
    .option('--after <position>', 'continue where an earlier list has ended')
    .details(
      `
Jobs come roughly in order of their due time, with dead letters last. TIME is when a job is due,
since when it runs, or when it became a dead letter.
${PREVIEW_HELP}

If there are more jobs, the position for --after goes to stderr, and in JSON into the field "next"
of the last job. A job that changes meanwhile can be missed or listed twice.

Examples:
  kvctl queue list mail --state running
  kvctl queue list mail --limit 100000 -o jsonl`,
    )
    .run(async (settings, name: string, flags: ListFlags) => {
      let next: string | undefined;
      async function* readJobs(queue: Queue<unknown>): AsyncGenerator<JobView> {
        let { after, limit: left } = flags;
        do {
          const limit = Math.min(left, PAGE_JOBS);
          const page = await queue.list({ state: flags.state, limit, after });
          after = next = page.next;
          for (const job of page.jobs)
            yield { ...jobView(job), ...(--left === 0 && next !== undefined && { next }) };
        } while (left > 0 && after !== undefined);
      }
      const count = await withQueue(settings, name, flags, (queue) =>
        printEach(settings.output, JOB_COLUMNS, readJobs(queue)),
      );
      if (count === 0) note(`No jobs found. ${NAME_ADVICE}`);
      if (next !== undefined) note(`There are more jobs: raise --limit, or use --after ${next}`);
    });
}

export function getCommand(): KvCommand {
  return createQueueCommand('get', 'show a job or dead letter')
    .argument('<id>', 'id of the job')
    .details(
      `
Exits with 3 if there is no such job. A job that has succeeded no longer exists.

Example:
  kvctl queue get mail welcome-ada`,
    )
    .run(async (settings, name: string, id: string, flags: NamespaceFlags) => {
      const job = await withQueue(settings, name, flags, (queue) => queue.get(id));
      if (job === undefined)
        throw notFoundError(
          `queue ${name} has no job ${id}`,
          'It may have succeeded. Otherwise, check the name of the queue and --namespace.',
        );
      const view = jobView(job);
      const { data, ...rest } = view;
      const fields = Object.entries({ ...rest, data: JSON.stringify(data) }).flatMap(
        ([field, value]) => (value === undefined ? [] : [[field, String(value)] as const]),
      );
      await printFields(settings.output, fields, view);
    });
}

export function deadCommand(): KvCommand {
  return createQueueCommand('dead', 'list the dead letters of a queue')
    .count('--limit <n>', 'maximum number of dead letters to list', 1, 100_000, DEFAULT_LIMIT)
    .details(`\n${PREVIEW_HELP}\n\nExample:\n  kvctl queue dead mail`)
    .run(listDeadLetters);
}

async function listDeadLetters(settings: Settings, name: string, flags: ListFlags): Promise<void> {
  let count = 0;
  async function* readLetters(queue: Queue<unknown>): AsyncGenerator<JobView> {
    for await (const letter of queue.deadLetters()) {
      if (++count > flags.limit) return;
      yield jobView(letter);
    }
  }
  await withQueue(settings, name, flags, (queue) =>
    printEach(settings.output, DEAD_COLUMNS, readLetters(queue)),
  );
  if (count === 0) note(`No dead letters found. ${NAME_ADVICE}`);
  if (count > flags.limit) note('There are more dead letters: raise --limit.');
}

export function waitCommand(): KvCommand {
  return createQueueCommand('wait', 'wait until no job of a queue is waiting or running')
    .option(
      '--wait <duration>',
      'maximum time to wait (default: no limit)',
      createDurationParser(1, DAY_MS, 'a duration from 1ms to 24h with a unit: 500ms, 5s, 1m'),
    )
    .details(
      `
Delayed jobs, which include scheduled retries, and dead letters do not count. Prints nothing, and
exits with 6 if the queue is still busy after --wait.

Example:
  kvctl queue wait mail --wait 10m`,
    )
    .run((settings, name: string, flags: NamespaceFlags & { wait?: number }) =>
      withQueue(settings, name, flags, (queue) => queue.waitUntilIdle({ timeoutMs: flags.wait })),
    );
}
