import { dataFlushed, note } from './output/output.js';
import { runCommand } from './run-command.js';
import { EXIT } from './output/failure.js';

process.stdout.on('error', endOnOutputError);
// Notes and errors go to stderr. A closed stderr must change neither the work nor the exit code.
process.stderr.on('error', () => {});

// Not awaited, because the bundle is a script.
void runAndExit();

async function runAndExit(): Promise<never> {
  await runCommand(process.argv);
  await dataFlushed();
  // A connection that closes slowly would keep the event loop, and so a script, waiting.
  process.exit();
}

/**
 * A reader may close the pipe once it has read enough, as in `kvctl scan | head`. That is a
 * success. After any other error, such as a full disk, the output lacks data.
 */
function endOnOutputError(error: NodeJS.ErrnoException): void {
  if (error.code === 'EPIPE') process.exit(EXIT.ok);
  note(`error: the output is not complete: ${error.message} [${error.code ?? 'INTERNAL'}]`);
  process.exit(EXIT.error);
}
