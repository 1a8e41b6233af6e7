import { Command } from 'commander';
import { settingsOf, type Settings } from './settings.js';

/** A command of kvctl. */
export class KvCommand extends Command {
  constructor(name: string, description: string) {
    super(name);
    this.description(description);
  }

  /** Text for the end of its help. */
  details(text: string): this {
    return this.addHelpText('after', text);
  }

  /** As `action`, with the global options before the arguments and the command's own options. */
  run<Args extends unknown[]>(action: (settings: Settings, ...args: Args) => Promise<void>): this {
    return this.action((...args) => action(settingsOf(this), ...(args as Args)));
  }
}
