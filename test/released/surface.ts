import type { createProgram } from '../../cli/program.js';
import type { toEnvironmentName, SETTINGS } from '../../cli/commands/serve/config.js';
import { commandFacts, exitFacts, type ExitCodes } from './command-facts.js';
import { loadModule } from './releases.js';

/** The commands, options and exit codes of kvctl in a built checkout, a line each. */
export async function surfaceOf(checkout: string): Promise<string[]> {
  const program = await loadModule<{ createProgram: typeof createProgram }>(
    checkout,
    'cli/program.js',
  );
  const config = await loadModule<{
    SETTINGS: typeof SETTINGS;
    toEnvironmentName: typeof toEnvironmentName;
  }>(checkout, 'cli/commands/serve/config.js');
  const exits = {
    ...(await loadModule<ExitCodes>(checkout, 'cli/output/failure.js')),
    ...(await loadModule<ExitCodes>(checkout, 'src/core/errors.js')),
  };
  return [
    ...commandFacts(program.createProgram()),
    ...config.SETTINGS.map(({ name }) => `kvctl serve: ${name} in the config file`),
    ...config.SETTINGS.map(
      ({ name }) => `kvctl serve: ${config.toEnvironmentName(name)} in the environment`,
    ),
    ...exitFacts(exits),
  ];
}
