import { Command, Option } from 'commander';
import { countArgument, settingsOf, type Settings } from './settings.js';

export class KvCommand extends Command {
  constructor(name: string, description: string) {
    super(name);
    this.description(description);
  }

  /** Text for the end of its help. */
  details(text: string): this {
    return this.addHelpText('after', text);
  }

  /** An option that takes one of `values`. */
  choice(flags: string, description: string, values: readonly string[], byDefault?: string): this {
    return this.addOption(new Option(flags, description).choices(values).default(byDefault));
  }

  /** An option that takes a whole number. */
  count(flags: string, description: string, min: number, max: number, byDefault?: number): this {
    return this.option(flags, description, countArgument(min, max), byDefault);
  }

  /** As `action`, with the global options before the arguments and the command's own options. */
  run(action: (settings: Settings, ...args: never[]) => Promise<void>): this {
    return this.action((...args) => action(settingsOf(this), ...(args as never[])));
  }
}
