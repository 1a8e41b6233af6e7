import { Command, Option } from 'commander';
import type { RunLog } from '../../src/client/sagas/run-log.js';
import type { Entry, Kv } from '../../src/index.js';
import { withKv } from '../connection.js';
import { EXIT } from '../exit-code.js';
import { CommandFailure } from '../failure.js';
import { note, printFields, printRows, type Column } from '../output/output.js';
import { countArgument, settingsOf } from '../settings.js';

/** A run in machine output. Documented in cli/README.md. */
interface RunView {
  readonly saga: string;
  readonly id: string;
  readonly state: 'running' | 'undoing' | 'stuck' | 'abandoned' | 'done' | 'undone';
  readonly startedAt: string;
  readonly done: readonly string[];
  readonly failed: RunLog['failed'];
  readonly failures: number;
  readonly error: string | undefined;
}

const COLUMNS: readonly Column<RunView>[] = [
  { title: 'SAGA', cell: ({ saga }) => saga },
  { title: 'RUN', cell: ({ id }) => id },
  { title: 'STATE', cell: ({ state }) => state },
  { title: 'STARTED', cell: ({ startedAt }) => startedAt },
  { title: 'DONE', cell: ({ done }) => done.join(', ') },
  { title: 'PROBLEM', cell: problemOf },
];

const STATES = `
States:
  running    a process works on its steps
  undoing    a step has failed for good, and those before it are being undone
  stuck      an undo has failed. It is tried until it succeeds: remove the cause
  abandoned  its process is silent. Start one that calls resume() of this saga
  done, undone  it has ended`;

function namespaceOption(): Option {
  return new Option('--namespace <prefix>', 'the namespace in which the program defines the saga');
}

export function sagaCommand(): Command {
  const list = new Command('list')
    .description('list the open runs')
    .argument('[saga]', 'only those of this saga')
    .option('--all', 'also runs that have ended')
    .addOption(
      new Option('--limit <n>', 'at most so many runs')
        .default(1_000)
        .argParser(countArgument(1, 100_000)),
    )
    .addOption(namespaceOption())
    .addHelpText('after', `${STATES}\n\nExample:\n  kvctl saga list buy --all`)
    .action(
      async (
        saga: string | undefined,
        options: { all?: true; limit: number; namespace?: string },
        command: Command,
      ) => {
        const settings = settingsOf(command);
        const runs: RunView[] = [];
        await withKv(settings, async (all) => {
          const kv = all.namespace(`${options.namespace ?? ''}saga/`);
          for await (const { key } of kv.scan({
            prefix: saga === undefined ? '' : `${saga}/`,
            keysOnly: true,
          })) {
            const [name = '', kind, ...id] = Buffer.from(key).toString().split('/');
            if (kind !== (options.all ? 'run' : 'open')) continue;
            if (runs.length === options.limit) return note('There are more runs: raise --limit.');
            const run = await readRun(kv, name, id.join('/'));
            if (run !== undefined) runs.push(run.view);
          }
          if (runs.length === 0)
            note(
              options.all
                ? 'There is no run.'
                : 'No run is open. --all shows those that have ended.',
            );
        });
        await printRows(settings.output ?? 'table', COLUMNS, runs, (run) => run);
      },
    );
  const show = new Command('show')
    .description('show one run, with its input and the results of its steps')
    .argument('<saga>', 'name of the saga')
    .argument('<id>', 'id of the run')
    .addOption(namespaceOption())
    .addHelpText('after', `${STATES}\n\nExample:\n  kvctl saga show buy order-17`)
    .action(async (saga: string, id: string, options: { namespace?: string }, command: Command) => {
      const settings = settingsOf(command);
      const run = await withKv(settings, (kv) =>
        readRun(kv.namespace(`${options.namespace ?? ''}saga/`), saga, id),
      );
      if (run === undefined)
        throw new CommandFailure(EXIT.notFound, 'NOT_FOUND', `the saga ${saga} has no run ${id}`);
      const { view, log } = run;
      const more = {
        input: log.input ?? null,
        results: Object.fromEntries(log.done.map(({ name, result }) => [name, result])),
      };
      const fields = [
        ...COLUMNS.map((column) => [column.title.toLowerCase(), column.cell(view)] as const),
        ...Object.entries(more).map(([name, value]) => [name, JSON.stringify(value)] as const),
      ];
      await printFields(settings.output ?? 'table', fields, { ...view, ...more });
    });
  return new Command('saga')
    .description('look at the runs of sagas')
    .addCommand(list)
    .addCommand(show);
}

/** Undefined if there is none, or if a program keeps something else under its key. */
async function readRun(kv: Kv<Uint8Array>, saga: string, id: string) {
  const [stored, hold] = await Promise.all(
    ['run', 'open'].map((kind) => kv.getEntry(`${saga}/${kind}/${id}`)),
  );
  const log = objectIn(stored) as RunLog;
  const { done, failed, failures, error, isOver, startedAtMs } = log;
  if (done?.length === undefined || !Number.isInteger(startedAtMs)) return undefined;
  const { ttlMs = Infinity } = objectIn(hold) as { ttlMs?: number };
  const silentMs = Date.now() + kv.cluster().clockOffsetMs - (hold?.version.wallMs ?? 0);
  let state: RunView['state'] =
    failed === undefined ? 'running' : failures > 0 ? 'stuck' : 'undoing';
  if (silentMs > ttlMs) state = 'abandoned';
  if (isOver) state = failed === undefined ? 'done' : 'undone';
  const startedAt = new Date(startedAtMs).toISOString();
  return {
    log,
    view: {
      saga,
      id,
      state,
      startedAt,
      done: done.map(({ name }) => name),
      failed,
      failures,
      error,
    },
  };
}

function objectIn(entry: Entry<Uint8Array> | undefined): object {
  try {
    return Object(JSON.parse(Buffer.from(entry?.value ?? []).toString())) as object;
  } catch {
    return {};
  }
}

function problemOf({ failed, failures, error, done }: RunView): string {
  const what = failed === undefined ? 'next step' : `undo of ${done.at(-1)}`;
  const problems = [
    failed && `${failed.step}: ${failed.error}`,
    failures > 0 && `${what}, attempt ${failures}: ${error}`,
  ];
  return problems.filter(Boolean).join('; ');
}
