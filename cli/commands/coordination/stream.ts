// `kvctl stream` lists the SDK's event streams, prints their events, and maintains their keys.

import { Option } from 'commander';
import type { StreamEvent, StreamInfo } from '../../../src/index.js';
import { KvCommand } from '../../options/kv-command.js';
import { durationArgument, type Settings } from '../../options/settings.js';
import { usageError } from '../../output/failure.js';
import { formatDuration, formatItems } from '../../output/format.js';
import { note, numberColumn, printEach, printFields, type Column } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { createSubcommand, withNamespace, type NamespaceFlags } from './pattern-command.js';

interface ReadFlags extends NamespaceFlags {
  readonly from?: number;
  readonly reverse?: boolean;
  readonly limit?: number;
}

interface PurgeFlags extends NamespaceFlags {
  /** In milliseconds. */
  readonly olderThan: number;
}

interface RepairFlags extends NamespaceFlags {
  readonly keep?: number;
  readonly dryRun?: true;
}

const LIST_COLUMNS: readonly Column<StreamInfo>[] = [
  { title: 'STREAM', cell: ({ name }) => name },
  numberColumn('OLDEST', ({ oldest }) => String(oldest)),
  numberColumn('LENGTH', ({ length }) => String(length)),
];

const EVENT_COLUMNS: readonly Column<StreamEvent<unknown>>[] = [
  numberColumn('POSITION', ({ position }) => String(position)),
  { title: 'EVENT', cell: ({ event }) => JSON.stringify(event) },
];

export function streamCommand(): KvCommand {
  const list = createSubcommand(
    'stream',
    'list',
    'list streams, with their oldest positions and lengths',
  )
    .argument('[prefix]', 'start of the names (default: all streams)')
    .details(
      `
A stream has the events from OLDEST up to LENGTH - 1. Earlier ones were trimmed or deleted.

Examples:
  kvctl stream list
  kvctl stream list issue/ -o jsonl`,
    )
    .run(listStreams);
  const read = createSubcommand('stream', 'read', 'print the events of a stream')
    .argument('<stream>', 'name of the stream')
    .count(
      '--from <position>',
      'first event to print (default: the oldest, or with --reverse the newest)',
      0,
      Number.MAX_SAFE_INTEGER,
    )
    .option('--reverse', 'print newer events first')
    .count('--limit <n>', 'maximum number of events', 1, Number.MAX_SAFE_INTEGER)
    .details(
      `
Exits with 2 if --from is a trimmed or deleted position, or if a trim or deletion overtakes the read.

Examples:
  kvctl stream read issue/7
  kvctl stream read chat --reverse --limit 50 -o jsonl`,
    )
    .run(readStream);
  const purge = createSubcommand('stream', 'purge', 'remove the keys that deleted streams leave')
    .argument('[prefix]', 'start of the names (default: all streams)')
    .addOption(
      new Option('--older-than <duration>', 'minimum time since the deletion, at least 2h')
        .argParser(durationArgument)
        .makeOptionMandatory(),
    )
    .details(
      `
A purged stream starts at position 0 again, so choose more than the time for which applications keep
a position. Writers and consumers may keep running. The command visits every stream with the prefix.

Example:
  kvctl stream purge cart/ --older-than 24h`,
    )
    .run(purgeStreams);
  const repair = createSubcommand('stream', 'repair', 'make a stream with a gap usable again')
    .argument('<stream>', 'name of the stream')
    .count('--keep <position>', 'start of the part to keep', 0, Number.MAX_SAFE_INTEGER)
    .option('--dry-run', 'print the events that would be removed, without changing anything')
    .details(
      `
Missing events at the start of the stream become trimmed ones. If the stream has several parts that
do not continue each other, the command lists them and exits with 4. Stop the stream's writers, and
choose one with --keep. The events of the others are printed, and then removed.

Examples:
  kvctl stream repair order/7
  kvctl stream repair order/7 --keep 0 -o jsonl > removed.jsonl`,
    )
    .run(runRepair);
  const command = new KvCommand('stream', 'list, read, purge and repair event streams');
  return command.addCommand(list).addCommand(read).addCommand(purge).addCommand(repair);
}

async function listStreams(
  settings: Settings,
  prefix: string | undefined,
  flags: NamespaceFlags,
): Promise<void> {
  const count = await withNamespace(settings, flags, (kv) =>
    printEach(settings.output, LIST_COLUMNS, kv.streams(prefix ?? '').list()),
  );
  if (count === 0)
    note('No streams found. If you expected some, check the prefix and --namespace.');
}

async function readStream(settings: Settings, name: string, flags: ReadFlags): Promise<void> {
  const { from, reverse, limit } = flags;
  await withNamespace(settings, flags, async (kv) => {
    const stream = kv.stream(name);
    const events = withoutCursors(stream.read({ from, reverse, limit }));
    if ((await printEach(settings.output, EVENT_COLUMNS, events)) > 0) return;
    const length = await stream.length();
    if (length === 0)
      note('No events found. If you expected some, check the name and --namespace.');
    else if (from !== undefined) note(`No events found. The length of the stream is ${length}.`);
    else note(`No events found. The stream is trimmed or deleted up to its length, ${length}.`);
  });
}

async function purgeStreams(
  settings: Settings,
  prefix: string | undefined,
  flags: PurgeFlags,
): Promise<void> {
  const { MIN_PURGE_AGE_MS } = await import('../../../src/client/patterns/streams/purge.js');
  if (flags.olderThan < MIN_PURGE_AGE_MS)
    throw usageError(
      `--older-than: must be at least ${formatDuration(MIN_PURGE_AGE_MS)}`,
      'Until then, a slow append could still reach the deleted stream.',
    );
  const counts = await withNamespace(settings, flags, async (kv) => {
    using progress = new Progress({ verb: 'visited', items: 'streams' });
    return await kv.streams(prefix ?? '').purge({
      olderThanMs: flags.olderThan,
      onProgress: ({ purged, kept, live }) => progress.update(purged + kept + live),
    });
  });
  const fields = Object.entries(counts).map(([name, count]) => [name, `${count}`] as const);
  await printFields(settings.output, fields, counts);
  if (counts.kept > 0) note('The kept streams were deleted too recently. Purge again later.');
}

async function runRepair(settings: Settings, name: string, flags: RepairFlags): Promise<void> {
  const { planRepair, listRemovedEvents, applyRepair } = await import('./stream-repair.js');
  await withNamespace(settings, flags, async (kv) => {
    const progress = new Progress({ verb: 'read', items: 'keys' });
    const planning = planRepair(kv, name, flags.keep, (count) => progress.update(count));
    const plan = await planning.finally(() => progress.stop());
    const removed = await printEach(settings.output, EVENT_COLUMNS, listRemovedEvents(plan));
    const { oldest } = plan.trimPoint;
    const result = `oldest position ${oldest} and length ${plan.length}`;
    if (plan.isIntact) return note(`The stream needs no repair. It has the ${result}.`);
    if (!flags.dryRun) await applyRepair(plan);
    const snapshot = plan.dropsSnapshot ? ' and a snapshot that does not fit' : '';
    const verb = flags.dryRun ? 'Would remove' : 'Removed';
    note(`${verb} ${formatItems(removed, 'event')}${snapshot}, leaving the ${result}.`);
  });
}

/** No option of kvctl takes a cursor. */
async function* withoutCursors(
  events: AsyncIterable<StreamEvent<unknown>>,
): AsyncIterable<StreamEvent<unknown>> {
  for await (const { position, event } of events) yield { position, event };
}
