import type { Command } from 'commander';
import { countArgument } from '../../options/settings.js';
import type { ConsoleFlags } from '../../ui/start-console.js';
import { KvCommand } from '../../options/kv-command.js';

/** Adds the options of the web console to a command that serves it. */
export function withConsoleOptions<C extends Command>(command: C): C {
  return command
    .option('--port <port>', 'port on 127.0.0.1 (default: any free port)', countArgument(1, 65_535))
    .option('--read-only', 'disable all actions that change keys or nodes');
}

/**
 * Defines `kvctl ui`. The console's server is imported on demand, so that other commands start
 * quickly.
 */
export function uiCommand(): KvCommand {
  return withConsoleOptions(new KvCommand('ui', 'serve the web console on 127.0.0.1 until Ctrl-C'))
    .details(
      "\nPrints the console's URL. Anyone on this machine who has that URL can act with your identity.",
    )
    .run(async (settings, flags: ConsoleFlags) => {
      const { serveConsole } = await import('../../ui/start-console.js');
      await serveConsole(settings, flags);
    });
}
