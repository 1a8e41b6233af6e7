// What happens if an option is given more than once. Commander would keep only the last value.

import { Option, type Command } from 'commander';
import { usageError } from '../output/failure.js';

/** An option that may be repeated. Its value lists the items that `parse` finds in each use. */
export class ListOption extends Option {
  constructor(flags: string, description: string, parse = (text: string): string[] => [text]) {
    super(flags, `${description} (repeatable)`);
    this.argParser((text, earlier?: readonly string[]) => [...(earlier ?? []), ...parse(text)]);
  }
}

/** Makes `command` and its subcommands refuse a second use of any option but a {@link ListOption}. */
export function refuseRepeatedOptions(command: Command): Command {
  for (const option of command.options) {
    if (option instanceof ListOption) continue;
    let isGiven = false;
    command.on(`option:${option.name()}`, () => {
      if (isGiven)
        throw usageError(
          `${option.long}: must be given only once`,
          `Nothing was done. ${/<(?:list|nodes|names)>/i.test(option.flags) ? 'Separate several values with commas.' : 'Remove all but one.'}`,
        );
      isGiven = true;
    });
  }
  for (const subcommand of command.commands) refuseRepeatedOptions(subcommand);
  return command;
}
