import { logIn, statusOf } from '../../src/client/sagas/run-log.js';
import type { Kv, SagaStatus } from '../../src/index.js';
import { withKv } from '../connection.js';
import { notFound } from '../failure.js';
import { note, printFields, printRows, type Column } from '../output/output.js';
import { isoTime, writtenAt } from '../output/entry-view.js';
import { KvCommand } from '../kv-command.js';

/** A run in machine output. Documented in cli/README.md. */
interface RunView extends Pick<SagaStatus<unknown>, 'done' | 'failed' | 'failures' | 'error'> {
  readonly saga: string;
  readonly id: string;
  readonly state: SagaStatus<unknown>['state'] | 'unreadable';
  readonly startedAt: string;
}

type ListFlags = { all?: true; limit: number; namespace?: string };
type Row = { readonly view: RunView; readonly problem: string; readonly more: object };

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
  running    a process works on its steps
  undoing    a step has failed for good, and those before it are being undone
  stuck      an undo has failed. It is tried until it succeeds: remove the cause
  abandoned  its process is silent. Start one that calls resume() of this saga
  unreadable its log was overwritten. Repair or delete the key that PROBLEM names
  done, undone  it has ended`;

const NAMESPACE_HELP = 'the namespace in which the program defines the saga';

export function sagaCommand(): KvCommand {
  const list = new KvCommand('list', 'list the open runs')
    .argument('[saga]', 'only those of this saga')
    .option('--all', 'also runs that have ended')
    .count('--limit <n>', 'at most this many runs', 1, 100_000, 1_000)
    .option('--namespace <prefix>', NAMESPACE_HELP)
    .details(`${STATES}\n\nExample:\n  kvctl saga list buy --all`)
    .run(async (settings, saga: string | undefined, options: ListFlags) => {
      const runs: Row[] = [];
      await withKv(settings, async (all) => {
        const kv = all.namespace(`${options.namespace ?? ''}saga/`);
        const prefix = saga === undefined ? '' : `${saga}/`;
        for await (const { key } of kv.scan({ prefix, keysOnly: true })) {
          const [name = '', kind, ...id] = Buffer.from(key).toString().split('/');
          if (kind !== (options.all ? 'run' : 'open')) continue;
          if (runs.length === options.limit) return note('There are more runs: raise --limit.');
          const run = await readRun(kv, name, id.join('/'));
          if (run !== undefined) runs.push(run);
        }
        if (runs.length === 0)
          note(
            options.all ? 'There is no run.' : 'No run is open. --all shows those that have ended.',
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
      if (run === undefined) throw notFound(`the saga ${saga} has no run ${id}`);
      const { view, more } = run;
      const fields = [
        ...COLUMNS.map((column) => [column.title.toLowerCase(), column.cell(run)] as const),
        ...Object.entries(more).map(([name, value]) => [name, JSON.stringify(value)] as const),
      ];
      await printFields(settings.output, fields, { ...view, ...more });
    });
  return new KvCommand('saga', 'look at the runs of sagas').addCommand(list).addCommand(show);
}

/** Undefined if there is none, or if a program keeps something else under its key. */
async function readRun(kv: Kv<Uint8Array>, saga: string, id: string): Promise<Row | undefined> {
  const [stored, lease] = await Promise.all(
    ['run', 'open'].map((kind) => kv.getEntry(`${saga}/${kind}/${id}`)),
  );
  const log = logIn(stored?.value);
  if (log === undefined) {
    if (stored === undefined || lease === undefined) return undefined;
    const error = `saga/${saga}/run/${id} does not hold the log of a run`;
    const startedAt = writtenAt(stored.version);
    const progress = { done: [], failed: undefined, failures: 0, error };
    const view = { saga, id, state: 'unreadable', startedAt, ...progress } as const;
    return { view, problem: error, more: { input: null, results: {} } };
  }
  const status = statusOf(log, lease, Date.now() + kv.cluster().clockOffsetMs);
  const { state, input = null, done, results, failed, failures, error } = status;
  const startedAt = isoTime(status.startedAtMs);
  const what = failed === undefined ? 'next step' : `undo of ${log.done.at(-1)?.name}`;
  const problems = [
    failed && `${failed.step}: ${failed.error}`,
    failures > 0 && `${what}, attempt ${failures}: ${error}`,
  ];
  return {
    view: { saga, id, state, startedAt, done, failed, failures, error },
    problem: problems.filter(Boolean).join('; '),
    more: { input, results },
  };
}
