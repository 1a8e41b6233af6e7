// `kvctl saga list` and `kvctl saga show` inspect the runs of sagas, which applications execute
// through the SDK. A saga is a sequence of steps that either all complete or are all undone. Each
// run has a log under `saga/NAME/run/ID` and, while it is unfinished, a lease under
// `saga/NAME/open/ID`.

import { parseRunLog, buildSagaStatus } from '../../../src/client/patterns/sagas/run-log.js';
import type { Kv, SagaStatus } from '../../../src/index.js';
import { withKv } from '../../options/connection.js';
import { notFoundError } from '../../output/failure.js';
import { note, printFields, printRows, type Column } from '../../output/output.js';
import { formatIsoTime, writtenAt } from '../../output/entry-view.js';
import { KvCommand } from '../../options/kv-command.js';

/** A run as it appears in JSON output. It is documented in cli/README.md. */
interface RunView extends Pick<SagaStatus<unknown>, 'done' | 'failed' | 'failures' | 'error'> {
  readonly saga: string;
  readonly id: string;
  readonly state: SagaStatus<unknown>['state'] | 'unreadable';
  readonly startedAt: string;
}

type ListFlags = { all?: true; limit: number; namespace?: string };
/** `details` holds the run's input and step results, which only `saga show` prints. */
type Row = { readonly view: RunView; readonly problem: string; readonly details: object };

const COLUMNS: readonly Column<Row>[] = [
  { title: 'SAGA', cell: ({ view }) => view.saga },
  { title: 'RUN', cell: ({ view }) => view.id },
  { title: 'STATE', cell: ({ view }) => view.state },
  { title: 'STARTED', cell: ({ view }) => view.startedAt },
  { title: 'DONE', cell: ({ view }) => view.done.join(', ') },
  { title: 'PROBLEM', cell: ({ problem }) => problem },
];

const STATES = `
States:
  running     a process is executing the steps
  undoing     a step failed permanently, and the earlier steps are being undone
  stuck       an undo failed and is retried until it succeeds; fix the cause
  abandoned   the process stopped responding; start one that calls the saga's resume()
  unreadable  the run's log was overwritten; repair or delete the key shown under PROBLEM
  done        all steps completed
  undone      the run was rolled back`;

const NAMESPACE_HELP = 'namespace in which the application defines the saga';

export function sagaCommand(): KvCommand {
  const list = new KvCommand('list', 'list unfinished runs')
    .argument('[saga]', 'list only runs of this saga')
    .option('--all', 'include finished runs')
    .count('--limit <n>', 'maximum number of runs to list', 1, 100_000, 1_000)
    .option('--namespace <prefix>', NAMESPACE_HELP)
    .details(`${STATES}\n\nExample:\n  kvctl saga list buy --all`)
    .run(async (settings, saga: string | undefined, options: ListFlags) => {
      const runs: Row[] = [];
      await withKv(settings, async (rootKv) => {
        const kv = rootKv.namespace(`${options.namespace ?? ''}saga/`);
        const prefix = saga === undefined ? '' : `${saga}/`;
        for await (const { key } of kv.scan({ prefix, keysOnly: true })) {
          const [name = '', kind, ...id] = Buffer.from(key).toString().split('/');
          // Every run has a `run` key, but only an unfinished run has an `open` key.
          if (kind !== (options.all ? 'run' : 'open')) continue;
          if (runs.length === options.limit) return note('There are more runs: raise --limit.');
          const run = await readRun(kv, name, id.join('/'));
          if (run !== undefined) runs.push(run);
        }
        if (runs.length === 0)
          note(
            options.all
              ? 'No runs found.'
              : 'No unfinished runs. Use --all to include finished runs.',
          );
      });
      await printRows(settings.output, COLUMNS, runs, ({ view }) => view);
    });
  const show = new KvCommand('show', 'show one run, with its input and the results of its steps')
    .argument('<saga>', 'name of the saga')
    .argument('<id>', 'id of the run')
    .option('--namespace <prefix>', NAMESPACE_HELP)
    .details(`${STATES}\n\nExample:\n  kvctl saga show buy order-17`)
    .run(async (settings, saga: string, id: string, options: { namespace?: string }) => {
      const run = await withKv(settings, (kv) =>
        readRun(kv.namespace(`${options.namespace ?? ''}saga/`), saga, id),
      );
      if (run === undefined) throw notFoundError(`the saga ${saga} has no run ${id}`);
      const { view, details } = run;
      const fields = [
        ...COLUMNS.map((column) => [column.title.toLowerCase(), column.cell(run)] as const),
        ...Object.entries(details).map(([name, value]) => [name, JSON.stringify(value)] as const),
      ];
      await printFields(settings.output, fields, { ...view, ...details });
    });
  return new KvCommand('saga', 'inspect saga runs').addCommand(list).addCommand(show);
}

/**
 * Returns undefined if the run does not exist, or if an application stores unrelated data under its
 * key.
 */
async function readRun(kv: Kv<Uint8Array>, saga: string, id: string): Promise<Row | undefined> {
  const [stored, lease] = await Promise.all(
    ['run', 'open'].map((kind) => kv.getEntry(`${saga}/${kind}/${id}`)),
  );
  const log = parseRunLog(stored?.value);
  if (log === undefined) {
    // A log that cannot be parsed is reported only if its lease shows that it belongs to a run.
    if (stored === undefined || lease === undefined) return undefined;
    const error = `saga/${saga}/run/${id} does not contain a valid run log`;
    const startedAt = writtenAt(stored.version);
    const progress = { done: [], failed: undefined, failures: 0, error };
    const view = { saga, id, state: 'unreadable', startedAt, ...progress } as const;
    return { view, problem: error, details: { input: null, results: {} } };
  }
  // The lease is judged by the cluster's time, which is the local time plus the offset.
  const status = buildSagaStatus(log, lease, Date.now() + kv.cluster().clockOffsetMs);
  const { state, input = null, done, failed, failures, error } = status;
  const completed = log.done.filter(({ name }) => done.includes(name));
  const results = Object.fromEntries(completed.map(({ name, result }) => [name, result]));
  const omitted = completed.flatMap((step) => (step.omitted === undefined ? [] : [step.name]));
  const startedAt = formatIsoTime(status.startedAtMs);
  // `failed` is the step that failed permanently and began the rollback. `failures` and `error`
  // describe the failed attempts of the action that is currently being retried.
  const failingAction = failed === undefined ? 'next step' : `undo of ${log.done.at(-1)?.name}`;
  const problems = [
    failed && `${failed.step}: ${failed.error}`,
    failures > 0 && `${failingAction}, attempt ${failures}: ${error}`,
  ];
  return {
    view: { saga, id, state, startedAt, done, failed, failures, error },
    problem: problems.filter(Boolean).join('; '),
    details: { input, results, ...(omitted.length > 0 && { omitted }) },
  };
}
