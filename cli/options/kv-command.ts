import { Command, Option } from 'commander';
import { countArgument, resolveSettings, type Settings } from './settings.js';

/**
 * The base class of kvctl's commands. It extends commander's `Command` with chainable shorthands
 * for help text, common kinds of options and the action.
 */
export class KvCommand extends Command {
  constructor(name: string, description: string) {
    super(name);
    this.description(description);
  }

  /** Appends text to the command's help. */
  details(text: string): this {
    return this.addHelpText('after', text);
  }

  /** Adds an option that takes one of `values`. */
  choice(
    flags: string,
    description: string,
    values: readonly string[],
    defaultValue?: string,
  ): this {
    return this.addOption(new Option(flags, description).choices(values).default(defaultValue));
  }

  /** Adds an option that takes an integer from `min` to `max`. */
  count(flags: string, description: string, min: number, max: number, defaultValue?: number): this {
    return this.option(flags, description, countArgument(min, max), defaultValue);
  }

  /**
   * Sets the command's action. Unlike commander's `action`, it passes the parsed global options
   * first, followed by the arguments and the command's own options.
   */
  run(action: (settings: Settings, ...args: never[]) => Promise<void>): this {
    return this.action((...args) => action(resolveSettings(this), ...(args as never[])));
  }
}
