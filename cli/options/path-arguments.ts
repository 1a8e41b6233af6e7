// Checks the values that kvctl commands take as local paths. For a URL, it suggests a pipe instead
// where the command supports one.

import { readdirSync, statSync } from 'node:fs';
import type { Command } from 'commander';
import { checkLocalPath, checkUnquotedPath } from '../../src/node/paths.js';
import { note } from '../output/output.js';

/** Matches the placeholders, such as `<file>`, that mark an argument or option as taking a path. */
const PATH_PLACEHOLDER = /(?:^|[<[])(?:file|folder|path)(?:$|[>\]])/i;

/** An example for each command that can use a pipe instead of a file, by command name. */
const PIPE_EXAMPLES: Readonly<Record<string, string>> = {
  backup: 'kvctl backup - | aws s3 cp - URL',
  export: 'kvctl export - | aws s3 cp - URL',
  restore: 'aws s3 cp URL - | kvctl restore -',
  import: 'curl -f URL | kvctl import -',
  batch: 'curl -f URL | kvctl batch -',
  transact: 'curl -f URL | kvctl transact -',
  load: 'curl -f URL | kvctl role load -',
  put: 'curl -f URL | kvctl put KEY -',
};

/**
 * Commands that print no warning here, because their stderr is a JSON log. A node logs its own
 * warning about its data folder, and a gateway stores nothing.
 */
const LOGGING_COMMANDS = new Set(['serve', 'gateway']);

/**
 * Throws if any path argument or option of `command` is a URL, or has literal quotes. It runs as
 * commander's `preAction` hook, so that no command can omit the check.
 */
export function checkPathArguments(_program: Command, command: Command): void {
  const pipe = PIPE_EXAMPLES[command.name()];
  const advice = pipe && `Give a path on this machine, or use a pipe: \`${pipe}\`.`;
  const check = (field: string, path: string, urlAdvice: string | undefined): void => {
    checkLocalPath(field, path, urlAdvice);
    // Quotes are only a warning if data is already stored under the quoted path.
    const warning = checkUnquotedPath(field, path, isInUse);
    if (warning !== undefined && !LOGGING_COMMANDS.has(command.name())) note(`warning: ${warning}`);
  };
  for (const [index, argument] of command.registeredArguments.entries()) {
    if (PATH_PLACEHOLDER.test(argument.name()))
      check(argument.name(), command.args[index] ?? '', advice);
  }
  // Check the options of this command and of all its parents, which include the global options.
  for (let owner: Command | null = command; owner !== null; owner = owner.parent) {
    for (const option of owner.options) {
      const { flags, long = flags } = option;
      const value: unknown = owner.getOptionValue(option.attributeName());
      // The global --identity is checked where it is opened, since many commands ignore it.
      if (long !== '--identity' && PATH_PLACEHOLDER.test(flags) && typeof value === 'string')
        // A pipe can replace only the command's data, so the advice fits no option other than
        // --file.
        check(long, value, long === '--file' ? advice : undefined);
    }
  }
}

/** Whether the path is an existing file, or a folder that is not empty. */
function isInUse(path: string): boolean {
  const stats = statSync(path, { throwIfNoEntry: false });
  return stats !== undefined && (!stats.isDirectory() || readdirSync(path).length > 0);
}
