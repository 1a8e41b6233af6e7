import { NO_BYTES } from '../../../src/core/bytes.js';
import { rangeOf } from './scan.js';
import { withKv } from '../../options/connection.js';
import { usageError } from '../../output/failure.js';
import { arrayWriter } from '../import/export-writer.js';
import { KvCommand } from '../../options/kv-command.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { formatBytes, formatCount } from '../../output/format.js';
import { jsonText, printView, writeData, type Format } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { keyHexOption, type Settings } from '../../options/settings.js';
import { listChildren, measureChildren, type Child, type Level, type Usage } from './children.js';

interface PrefixFlags {
  readonly prefix?: string;
  readonly keyHex?: true;
}

interface LevelFlags extends PrefixFlags {
  readonly delimiter: string;
}

/** How a row is printed in each format. */
interface Layout<T> {
  /** What a table begins with. */
  readonly header: string;
  table(row: T): string;
  raw(row: T): Uint8Array;
  json(row: T): unknown;
}

const NEWLINE = Buffer.from('\n');

const CHILDREN: Layout<Child> = {
  header: '',
  table: ({ name }) => `${bytesToDisplay(name)}\n`,
  raw: ({ name }) => Buffer.concat([name, NEWLINE]),
  json: ({ type, name }) => ({ type, name: bytesToJson(name) }),
};

const USAGES: Layout<Usage> = {
  header: formatUsage('KEYS', 'SIZE', 'PREFIX'),
  table: ({ type, prefix, keys, bytes }) =>
    formatUsage(
      formatCount(keys),
      formatBytes(bytes),
      type === 'total' ? '(total)' : bytesToDisplay(prefix),
    ),
  raw: ({ prefix, keys, bytes }) =>
    Buffer.concat([Buffer.from(`${keys}\t${bytes}\t`), prefix, NEWLINE]),
  json: (usage) => ({ ...usage, prefix: bytesToJson(usage.prefix) }),
};

export function countCommand(): KvCommand {
  return prefixCommand('count', 'count keys')
    .details(
      `
Deleted and expired keys are excluded. Keys that are written or deleted while the command runs may
or may not be counted.

Examples:
  kvctl count
  kvctl count session/ -o json`,
    )
    .run(async (settings, argument: string | undefined, flags: PrefixFlags) => {
      const prefix = parsePrefix(argument, flags);
      const count = await withKv(settings, async (kv) => {
        using progress = new Progress({ verb: 'counted', items: 'keys' });
        return await kv.count(prefix, {
          consistency: settings.consistency,
          onProgress: (done) => progress.update(done.count),
        });
      });
      await printView(settings.output, { count }, `${count}\n`);
    });
}

export function lsCommand(): KvCommand {
  return levelCommand('ls', 'list one level of keys, treating prefixes as folders')
    .details(
      `
Prints one name per line, without a header. For example, given the keys user/1, user/eu/2 and
user/eu/3, "kvctl ls user/" prints user/1 and user/eu/. End a prefix with the delimiter to list its
contents.

Examples:
  kvctl ls
  kvctl ls city/CH/
  kvctl ls cache: --delimiter : -o jsonl`,
    )
    .run(async (settings, argument: string | undefined, flags: LevelFlags) => {
      const level = parseLevel(settings, argument, flags);
      await withKv(settings, async (kv) => {
        using progress = new Progress({ verb: 'listed', items: 'names' });
        const children = listChildren(kv, level, (names) => progress.update(names));
        await printStream(settings.output, CHILDREN, children, progress);
      });
    });
}

export function duCommand(): KvCommand {
  return levelCommand('du', 'print the number of keys and bytes under each child prefix')
    .details(
      `
The last line is the total, including keys that have no child prefix. Sizes cover live keys and
values, before replication and compression. The command reads every value, so it takes about as
long as an export. -o raw prints the key count, bytes and prefix, separated by tabs.

Examples:
  kvctl du
  kvctl du city/ -o raw | sort -k2,2nr | head`,
    )
    .run(async (settings, argument: string | undefined, flags: LevelFlags) => {
      const level = parseLevel(settings, argument, flags);
      await withKv(settings, async (kv) => {
        using progress = new Progress({ verb: 'read', items: 'keys' });
        const usages = measureChildren(kv, level, (keys) => progress.update(keys));
        await printStream(settings.output, USAGES, usages, progress);
      });
    });
}

function prefixCommand(name: string, description: string): KvCommand {
  return new KvCommand(name, description)
    .argument('[prefix]', 'include only keys with this prefix (same as --prefix)')
    .option('--prefix <prefix>', 'include only keys with this prefix')
    .addOption(keyHexOption());
}

function levelCommand(name: string, description: string): KvCommand {
  return prefixCommand(name, description).option(
    '--delimiter <text>',
    'separator between the levels of a key',
    '/',
  );
}

function parsePrefix(argument: string | undefined, flags: PrefixFlags): Uint8Array {
  return rangeOf(argument, flags).prefix ?? NO_BYTES;
}

function parseLevel(
  { consistency }: Settings,
  argument: string | undefined,
  flags: LevelFlags,
): Level {
  if (flags.delimiter === '') throw usageError('--delimiter must not be empty');
  return { prefix: parsePrefix(argument, flags), delimiter: flags.delimiter, consistency };
}

/** The columns have fixed widths, so that each line can be printed as soon as it is known. */
function formatUsage(keys: string, size: string, prefix: string): string {
  return `${keys.padStart(11)}  ${size.padStart(10)}  ${prefix}\n`;
}

/** Prints rows as they come, and keeps none of them. */
async function printStream<T>(
  format: Format,
  layout: Layout<T>,
  rows: AsyncIterable<T>,
  progress: Progress,
): Promise<void> {
  const array = arrayWriter((row: T) => `  ${JSON.stringify(layout.json(row))}`);
  // Lines of a JSON array end only when the next begins, so progress would overwrite them.
  if (format === 'json' && process.stdout.isTTY) progress.stop();
  let { header } = layout;
  for await (const row of rows) {
    // Also before a pipe: its reader may print to the same terminal.
    progress.clear();
    if (format === 'json') await writeData(array.entry(row));
    else if (format === 'jsonl') await writeData(jsonText(format, layout.json(row)));
    else await writeData(format === 'raw' ? layout.raw(row) : header + layout.table(row));
    header = '';
  }
  progress.stop();
  if (format === 'json') await writeData(array.end());
}
