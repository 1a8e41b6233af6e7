// The entry point of the local cluster script (`npm run cluster`), which runs a development cluster
// on this machine.

import { CommanderError } from 'commander';
import { formatErrorLines, errorView, EXIT, exitCodeOf } from '../cli/output/failure.js';
import { note } from '../cli/output/output.js';
import { createClusterProgram, withDefaultCommand } from './commands.js';
import { Problem } from './problem.js';

// A reader may close the pipe once it has read enough, as in `npm run cluster -- logs | head`.
process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  process.exit(error.code === 'EPIPE' ? EXIT.ok : EXIT.error);
});

try {
  const program = createClusterProgram();
  await program.parseAsync(withDefaultCommand(program, process.argv.slice(2)), { from: 'user' });
} catch (error) {
  process.exitCode = reportError(error);
}

/** Prints an error, and returns the exit code for it. */
function reportError(error: unknown): number {
  // Commander has printed its message. It is a usage error, unless help was asked for.
  if (error instanceof CommanderError) return error.exitCode === 0 ? EXIT.ok : EXIT.usage;
  if (error instanceof Problem) {
    note(error.message);
    return error.exitCode;
  }
  for (const line of formatErrorLines(errorView(error))) note(line);
  return exitCodeOf(error);
}
