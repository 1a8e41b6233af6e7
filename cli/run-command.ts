import { CommanderError } from 'commander';
import { withCommandApart } from './options/command-apart.js';
import { errorLines, errorView, EXIT, exitCodeOf, usageError } from './output/failure.js';
import { isJson, note } from './output/output.js';
import { createProgram, stderrColours } from './program.js';
import { AFTER_DASHES, commandInstead, refuseInvalidUtf8 } from './options/typed-words.js';

/**
 * Parses and runs one kvctl command line. If the command fails, it prints the error to stderr, as
 * text or JSON according to --output, and sets `process.exitCode`.
 */
export async function runCommand(argv: readonly string[]): Promise<void> {
  const program = createProgram();
  try {
    refuseInvalidUtf8(argv);
    const args = withCommandApart(program, argv.slice(2));
    await program.parseAsync(args, { from: 'user' });
  } catch (error) {
    const { output } = program.opts<{ output?: string }>();
    process.exitCode =
      error instanceof CommanderError ? endOfUsage(error, argv, output) : report(error, output);
  }
}

/**
 * Handles an error that commander threw while parsing, and returns the exit code. Commander also
 * throws after it has printed the help or version, which needs no report. Anything else is reported
 * as a usage error, with advice where possible.
 */
function endOfUsage(
  { code, message }: CommanderError,
  argv: readonly string[],
  format: string | undefined,
): number {
  if (code === 'commander.helpDisplayed' || code === 'commander.version') return EXIT.ok;
  if (code === 'commander.help') return EXIT.usage;
  const problem = message.replace(/^error: /, '').replaceAll('\n', ' ');
  const unknown = /^unknown command '([^']*)'/.exec(problem);
  const here = unknown === null ? undefined : commandInstead(unknown[1] ?? '');
  // Commander suggests the most similar name, which for `set` is `get`. Suggest the equivalent
  // command, `put`, instead.
  if (here !== undefined)
    return report(usageError(`${unknown?.[0]}`, `The command is: kvctl ${here}`), format);
  const option = /^(?:unknown option|option) '(-[^', ]*)/.exec(problem)?.[1];
  // A key or value that begins with a dash is mistaken for an unknown option, or matches a short
  // option such as -o by accident. In those cases, advise using `--`. A known long option was
  // presumably intended as an option.
  const isShort = code === 'commander.optionMissingArgument' && !argv.at(-1)?.startsWith('--');
  const isText = option !== undefined && (code === 'commander.unknownOption' || isShort);
  return report(usageError(problem, isText ? `${AFTER_DASHES} -- ${option}` : undefined), format);
}

/** Prints the error to stderr, and returns its exit code. */
function report(error: unknown, format: string | undefined): number {
  const view = errorView(error);
  if (isJson(format)) {
    note(JSON.stringify({ error: view }));
  } else {
    const [first = '', ...rest] = errorLines(view);
    note([stderrColours.red(first), ...rest].join('\n'));
  }
  return exitCodeOf(error);
}
