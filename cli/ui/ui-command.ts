import type { Command } from 'commander';
import { countArgument } from '../settings.js';
import type { ConsoleFlags } from './start-console.js';
import { KvCommand } from '../kv-command.js';

export function withConsoleOptions<C extends Command>(command: C): C {
  return command
    .option('--port <port>', 'port on 127.0.0.1 (default: a free one)', countArgument(1, 65_535))
    .option('--read-only', 'refuse everything that would change keys or nodes');
}

export function uiCommand(): KvCommand {
  return withConsoleOptions(
    new KvCommand('ui', 'serve a console for the browser on 127.0.0.1, until Ctrl-C'),
  )
    .details(
      '\nIt prints its address. Whoever has that address and is on this machine acts with your identity.',
    )
    .run(async (settings, flags: ConsoleFlags) => {
      const { serveConsole } = await import('./start-console.js');
      await serveConsole(settings, flags);
    });
}
