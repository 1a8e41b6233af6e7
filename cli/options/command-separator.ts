import type { Command, Option } from 'commander';

/** The kvctl commands that run a child command while they hold a lock or leadership. */
const WRAPPER_COMMANDS: ReadonlySet<string> = new Set(['lock', 'elect']);

/**
 * Inserts a missing `--` before the child command in `kvctl lock NAME COMMAND...` and `kvctl
 * elect`, before the command line is parsed. Without it, commander would treat the child's options
 * as options of kvctl. Users expect the rule of env and nohup: everything after the child command's
 * name belongs to the child. `args` holds all arguments of kvctl.
 */
export function insertCommandSeparator(
  program: Command,
  args: readonly string[],
): readonly string[] {
  let wrapper: Command | undefined;
  // Whether the NAME argument has been seen. The next positional argument starts the child command.
  let hasSeenName = false;
  for (let index = 0; index < args.length; index++) {
    const word = args[index] as string;
    if (word === '--') return args;
    if (word.length > 1 && word.startsWith('-')) {
      const options = [...program.options, ...(wrapper?.options ?? [])];
      if (takesNextWordAsValue(options, word)) index++;
    } else if (wrapper === undefined) {
      if (!WRAPPER_COMMANDS.has(word)) return args;
      wrapper = program.commands.find((command) => command.name() === word);
    } else if (hasSeenName) {
      return [...args.slice(0, index), '--', ...args.slice(index)];
    } else hasSeenName = true;
  }
  return args;
}

/** Whether the next word is the option's value, as in `--ttl 1m` and not in `--ttl=1m`. */
function takesNextWordAsValue(options: readonly Option[], word: string): boolean {
  return options.some(({ long, short, required }) => required && (word === long || word === short));
}
