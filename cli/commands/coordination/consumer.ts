// `kvctl consumer` shows the progress of the consumers of event streams, and removes unused ones.

import type { StreamSelector } from '../../../src/client/patterns/streams/stream-scope.js';
import type { ConsumerStatus, Kv } from '../../../src/index.js';
import { KvCommand } from '../../options/kv-command.js';
import type { Settings } from '../../options/settings.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { CommandFailure, EXIT } from '../../output/failure.js';
import { formatItems, joinNames } from '../../output/format.js';
import { note, numberColumn, printFields, printRows, type Column } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { createSubcommand, withNamespace, type NamespaceFlags } from './pattern-command.js';

interface StatusFlags extends NamespaceFlags {
  readonly maxLag?: number;
  readonly maxFailing?: number;
}

type ConsumerRow = { readonly consumer: string } & StreamSelector & ConsumerStatus;

const STATUS_COLUMNS: readonly Column<ConsumerRow>[] = [
  { title: 'CONSUMER', cell: ({ consumer }) => consumer },
  { title: 'STREAMS', cell: ({ stream, prefix }) => stream ?? `${prefix}*` },
  ...(['lag', 'missed', 'failing'] as const).map((field) =>
    numberColumn<ConsumerRow>(field.toUpperCase(), (row) => String(row[field])),
  ),
  {
    title: 'LAST ERROR',
    cell: ({ lastError: last }) =>
      last
        ? `${last.stream} at ${last.position}, since ${formatIsoTime(last.sinceMs)}: ${last.message}`
        : '',
  },
];

export function consumerCommand(): KvCommand {
  const status = createSubcommand(
    'consumer',
    'status',
    'show the lag and the last error of consumers',
  )
    .alias('list')
    .argument('[consumers...]', 'names of the consumers (default: all)')
    .count('--max-lag <n>', 'exit with 10 if a consumer has more lag', 0, Number.MAX_SAFE_INTEGER)
    .count(
      '--max-failing <n>',
      'exit with 10 if more of its streams fail',
      0,
      Number.MAX_SAFE_INTEGER,
    )
    .details(
      `
LAG counts the events that a consumer has yet to get, and MISSED those that were trimmed or
deleted before it got them. FAILING counts the streams whose next event keeps failing. The command
visits every stream of each consumer. It exits with 3 if a named consumer does not exist.

Examples:
  kvctl consumer status
  kvctl consumer status by-assignee --max-lag 1000 --max-failing 0 -o json`,
    )
    .run(showStatus);
  const remove = createSubcommand(
    'consumer',
    'remove',
    'delete the positions of a stopped consumer',
  )
    .argument('<consumer>', 'name of the consumer')
    .details(
      `
The events and the consumer's read model stay. If a consumer of this name starts again, it counts as
a new one. The command refuses a running consumer. If it is interrupted, run it again.

Example:
  kvctl consumer remove by-assignee`,
    )
    .run(removeConsumer);
  const command = new KvCommand('consumer', 'inspect and remove the consumers of event streams');
  return command.addCommand(status).addCommand(remove);
}

/** The SDK is imported on demand, so that other commands start quickly. */
function loadConsumerKeys() {
  return import('../../../src/client/patterns/streams/consumers/consumer-keys.js');
}

/**
 * Returns, for each named consumer, an object that locates its stored keys. Without names, it
 * returns all consumers. Throws if a named one does not exist.
 */
async function findConsumers(kv: Kv<Uint8Array>, names: readonly string[]) {
  const { listConsumers } = await loadConsumerKeys();
  const consumers = [];
  for await (const keys of listConsumers(kv, names.length > 0 ? names : undefined))
    consumers.push(keys);
  const found = new Set(consumers.map(({ name }) => name));
  const missing = names.filter((name) => !found.has(name));
  if (missing.length === 0) return consumers;
  const advice = 'Check the name and --namespace. `kvctl consumer status` lists all consumers.';
  const message = `there is no consumer ${joinNames(missing)}`;
  throw new CommandFailure(EXIT.notFound, 'NOT_FOUND', message, advice);
}

async function showStatus(settings: Settings, names: string[], flags: StatusFlags): Promise<void> {
  const rows: ConsumerRow[] = [];
  await withNamespace(settings, flags, async (kv) => {
    using progress = new Progress({ verb: 'read', items: 'streams' });
    let streamCount = 0;
    const { readStatus } = await import('../../../src/client/patterns/streams/consumers/status.js');
    for (const keys of await findConsumers(kv, [...new Set(names)])) {
      const status = await readStatus(keys, { onStream: () => progress.update(++streamCount) });
      // The selector says what the consumer reads: one `stream`, or all streams with a `prefix`.
      rows.push({ consumer: keys.name, ...keys.scope.selector, ...status });
    }
  });
  await printRows(settings.output, STATUS_COLUMNS, rows, toJsonView);
  if (rows.length === 0) note('No consumers found. If you expected some, check --namespace.');
  const { maxLag = Infinity, maxFailing = Infinity } = flags;
  const problems = rows.flatMap(({ consumer, lag, failing }) =>
    [
      lag > maxLag && `a lag of ${formatItems(lag, 'event')} (--max-lag is ${maxLag})`,
      failing > maxFailing &&
        `${formatItems(failing, 'failing stream')} (--max-failing is ${maxFailing})`,
    ].flatMap((problem) => (problem ? `consumer ${consumer} has ${problem}` : [])),
  );
  if (problems.length === 0) return;
  const advice =
    'Check that an instance is running. To see a failing event, use `kvctl stream read` with --from.';
  throw new CommandFailure(EXIT.overLimit, 'OVER_LIMIT', problems.join('; '), advice);
}

function toJsonView({ lastError, ...row }: ConsumerRow): unknown {
  if (lastError === undefined) return row;
  const { sinceMs, ...failure } = lastError;
  return { ...row, lastError: { ...failure, since: formatIsoTime(sinceMs) } };
}

async function removeConsumer(
  settings: Settings,
  name: string,
  flags: NamespaceFlags,
): Promise<void> {
  await withNamespace(settings, flags, async (kv) => {
    using progress = new Progress({ verb: 'visited', items: 'streams' });
    let streamCount = 0;
    const { removeConsumers } = await loadConsumerKeys();
    await removeConsumers(await findConsumers(kv, [name]), () => progress.update(++streamCount));
  });
  await printFields(settings.output, [['removed', name]], { removed: name });
}
