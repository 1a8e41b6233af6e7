// `kvctl du` shows the number and size of the keys under each child prefix, as Unix `du` does for
// directories. A child prefix extends the given prefix up to the next delimiter.

import { withKv } from '../../options/connection.js';
import type { KvCommand } from '../../options/kv-command.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { formatBytes, formatCount } from '../../output/format.js';
import { Progress } from '../../output/progress.js';
import { measureChildren, type PrefixUsage } from './children.js';
import {
  type LevelFlags,
  type ListingFormat,
  NEWLINE,
  createLevelCommand,
  parseLevel,
  printStream,
} from './listing.js';

const USAGE_FORMAT: ListingFormat<PrefixUsage> = {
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

export function duCommand(): KvCommand {
  return createLevelCommand('du', 'print the number of keys and bytes under each child prefix')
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
        await printStream(settings.output, USAGE_FORMAT, usages, progress);
      });
    });
}

/** The columns have fixed widths, so that each line can be printed as soon as it is known. */
function formatUsage(keys: string, size: string, prefix: string): string {
  return `${keys.padStart(11)}  ${size.padStart(10)}  ${prefix}\n`;
}
