import { CommanderError } from 'commander';
import { insertCommandSeparator } from './options/command-separator.js';
import { formatErrorLines, errorView, EXIT, exitCodeOf, usageError } from './output/failure.js';
import { isJson, note } from './output/output.js';
import { createProgram, stderrColors } from './program.js';
import {
  LEADING_DASH_ADVICE,
  findEquivalentCommand,
  refuseInvalidUtf8,
} from './options/usage-mistakes.js';

/**
 * Parses and runs one kvctl command line. If the command fails, it prints the error to stderr, as
 * text or JSON according to --output, and sets `process.exitCode`.
 */
export async function runCommand(argv: readonly string[]): Promise<void> {
  const program = createProgram();
  try {
    refuseInvalidUtf8(argv);
    // For `lock` and `elect`, this inserts `--` before the child command.
    const args = insertCommandSeparator(program, argv.slice(2));
    await program.parseAsync(args, { from: 'user' });
  } catch (error) {
    const { output } = program.opts<{ output?: string }>();
    process.exitCode =
      error instanceof CommanderError
        ? handleCommanderError(error, argv, program.args[0], output)
        : reportError(error, output);
  }
}

/**
 * Handles an error that commander threw while parsing, and returns the exit code. Commander also
 * throws after it has printed the help or version, which needs no report. Anything else is reported
 * as a usage error, with advice where possible.
 */
function handleCommanderError(
  { code, message }: CommanderError,
  argv: readonly string[],
  firstWord: string | undefined,
  format: string | undefined,
): number {
  if (code === 'commander.helpDisplayed' || code === 'commander.version') return EXIT.ok;
  // Commander printed the help in place of an error, as it does when the command name is missing.
  if (code === 'commander.help') return EXIT.usage;
  const problem = message.replace(/^error: /, '').replaceAll('\n', ' ');
  const unknownCommand = /^unknown command '([^']*)'/.exec(problem);
  // The kvctl command for a name from another store, such as `put` for `set`.
  const equivalent =
    unknownCommand === null ? undefined : findEquivalentCommand(unknownCommand[1] ?? '');
  // The equivalent of a subcommand must belong to the same command: `queue list` is not `scan`.
  const fits =
    unknownCommand?.[1] === firstWord || equivalent?.startsWith(`${firstWord} `) === true;
  // Commander suggests the most similar name, which for `set` is `get`. Suggest the equivalent
  // command, `put`, instead.
  if (equivalent !== undefined && fits)
    return reportError(
      usageError(`${unknownCommand?.[0]}`, `The command is: kvctl ${equivalent}`),
      format,
    );
  // The option that the message complains about, such as `-x` in "unknown option '-x'".
  const option = /^(?:unknown option|option) '(-[^', ]*)/.exec(problem)?.[1];
  // A key or value that begins with a dash is mistaken for an unknown option, or matches a short
  // option such as -o by accident. In those cases, advise using `--`. A known long option was
  // presumably intended as an option.
  const isShortOptionWithoutValue =
    code === 'commander.optionMissingArgument' && !argv.at(-1)?.startsWith('--');
  const mayBeKeyOrValue =
    option !== undefined && (code === 'commander.unknownOption' || isShortOptionWithoutValue);
  return reportError(
    usageError(problem, mayBeKeyOrValue ? `${LEADING_DASH_ADVICE} -- ${option}` : undefined),
    format,
  );
}

/** Prints the error to stderr, and returns its exit code. */
function reportError(error: unknown, format: string | undefined): number {
  const view = errorView(error);
  if (isJson(format)) {
    note(JSON.stringify({ error: view }));
  } else {
    const [first = '', ...rest] = formatErrorLines(view);
    note([stderrColors.red(first), ...rest].join('\n'));
  }
  return exitCodeOf(error);
}
