import type { Command } from 'commander';
import { refuseUrl } from '../../src/node/paths.js';

/** An argument or option takes a path if its help calls the value one of these. */
const PLACEHOLDER = /(?:^|[<[])(?:file|folder|path)(?:$|[>\]])/i;

/** For the commands that can use a pipe in place of their file. */
const WITH_PIPE: Readonly<Record<string, string>> = {
  backup: 'kvctl backup - | aws s3 cp - URL',
  export: 'kvctl export - | aws s3 cp - URL',
  restore: 'aws s3 cp URL - | kvctl restore -',
  import: 'curl -f URL | kvctl import -',
  batch: 'curl -f URL | kvctl batch -',
  transact: 'curl -f URL | kvctl transact -',
  load: 'curl -f URL | kvctl role load -',
  put: 'curl -f URL | kvctl put KEY -',
};

/** A `preAction` hook, so that no command can forget the check. */
export function refuseUrlsAsPaths(_program: Command, command: Command): void {
  const pipe = WITH_PIPE[command.name()];
  const advice = pipe && `Give a path on this machine, or use a pipe: \`${pipe}\`.`;
  for (const [at, argument] of command.registeredArguments.entries()) {
    if (PLACEHOLDER.test(argument.name()))
      refuseUrl(argument.name(), command.args[at] ?? '', advice);
  }
  for (let owner: Command | null = command; owner !== null; owner = owner.parent) {
    for (const option of owner.options) {
      const { flags, long = flags } = option;
      const value: unknown = owner.getOptionValue(option.attributeName());
      // The global --identity is checked where it is opened, since many commands ignore it.
      if (long !== '--identity' && PLACEHOLDER.test(flags) && typeof value === 'string')
        refuseUrl(long, value, long === '--file' ? advice : undefined);
    }
  }
}
