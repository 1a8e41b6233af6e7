// Runs the command in `process.argv`, flushes stdout and exits the process. `kvctl.ts` loads this
// module, either directly or as the entry point of the prebuilt bundle.

import { flushStdout, note } from './output/output.js';
import { runCommand } from './run-command.js';
import { EXIT } from './output/failure.js';

process.stdout.on('error', exitOnOutputError);
// Progress messages and errors go to stderr. A closed stderr must affect neither the command nor
// its exit code.
process.stderr.on('error', () => {});

// This call is not awaited, because the bundle runs as a plain script, without top-level `await`.
void runAndExit();

async function runAndExit(): Promise<never> {
  await runCommand(process.argv);
  await flushStdout();
  // Exit explicitly. Otherwise, a connection that closes slowly would keep the process alive and
  // delay the calling script.
  process.exit();
}

/**
 * Exits the process after a write to stdout has failed. EPIPE counts as success, because a reader
 * may close the pipe once it has read enough, as in `kvctl scan | head`. Any other error, such as a
 * full disk, means that the output is incomplete.
 */
function exitOnOutputError(error: NodeJS.ErrnoException): void {
  if (error.code === 'EPIPE') process.exit(EXIT.ok);
  note(`error: the output is incomplete: ${error.message} [${error.code ?? 'INTERNAL'}]`);
  process.exit(EXIT.error);
}
