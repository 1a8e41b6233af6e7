// `kvctl stream` lists the SDK's event streams, and prints their events.

import type { StreamEvent, StreamInfo } from '../../../src/index.js';
import { KvCommand } from '../../options/kv-command.js';
import type { Settings } from '../../options/settings.js';
import { note, numberColumn, printEach, type Column } from '../../output/output.js';
import { createSubcommand, withNamespace, type NamespaceFlags } from './pattern-command.js';

interface ReadFlags extends NamespaceFlags {
  readonly from?: number;
  readonly reverse?: boolean;
  readonly limit?: number;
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
A stream has the events from OLDEST up to LENGTH - 1. Earlier ones were trimmed.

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
Exits with 2 if --from is a trimmed position, or if a trim or deletion overtakes the read.

Examples:
  kvctl stream read issue/7
  kvctl stream read chat --reverse --limit 50 -o jsonl`,
    )
    .run(readStream);
  return new KvCommand('stream', 'list and read event streams').addCommand(list).addCommand(read);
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
    else note(`No events found. The stream is trimmed up to its length, ${length}.`);
  });
}

/** No option of kvctl takes a cursor. */
async function* withoutCursors(
  events: AsyncIterable<StreamEvent<unknown>>,
): AsyncIterable<StreamEvent<unknown>> {
  for await (const { position, event } of events) yield { position, event };
}
