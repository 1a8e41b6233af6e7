import { Command } from 'commander';
import { countArgument, settingsOf } from '../settings.js';
import type { ConsoleFlags } from './start-console.js';

export function withConsoleOptions(command: Command): Command {
  return command
    .option('--port <port>', 'port on 127.0.0.1 (default: a free one)', countArgument(1, 65_535))
    .option('--read-only', 'refuse everything that would change keys or nodes');
}

export function uiCommand(): Command {
  return withConsoleOptions(new Command('ui'))
    .description('serve a console for the browser on 127.0.0.1, until Ctrl-C')
    .addHelpText(
      'after',
      '\nIt prints its address. Whoever has that address and is on this machine acts with your identity.',
    )
    .action(async (flags: ConsoleFlags, command: Command) => {
      const settings = settingsOf(command);
      const { serveConsole } = await import('./start-console.js');
      await serveConsole(settings, flags);
    });
}
