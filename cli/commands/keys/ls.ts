// `kvctl ls` lists the keys under a prefix like a directory. Keys that contain a further delimiter
// are collapsed into their common prefix.

import { withKv } from '../../options/connection.js';
import type { KvCommand } from '../../options/kv-command.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { Progress } from '../../output/progress.js';
import { listChildren, type KeyChild } from './children.js';
import {
  type LevelFlags,
  type ListingFormat,
  NEWLINE,
  createLevelCommand,
  parseLevel,
  printStream,
} from './listing.js';

const CHILD_FORMAT: ListingFormat<KeyChild> = {
  header: '',
  table: ({ name }) => `${bytesToDisplay(name)}\n`,
  raw: ({ name }) => Buffer.concat([name, NEWLINE]),
  json: ({ type, name }) => ({ type, name: bytesToJson(name) }),
};

export function lsCommand(): KvCommand {
  return createLevelCommand('ls', 'list one level of keys, treating prefixes as folders')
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
        await printStream(settings.output, CHILD_FORMAT, children, progress);
      });
    });
}
