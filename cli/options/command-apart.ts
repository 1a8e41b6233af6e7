import type { Command, Option } from 'commander';

/** The kvctl commands that run a child command while they hold a lock or leadership. */
const RUNNERS: ReadonlySet<string> = new Set(['lock', 'elect']);

/**
 * Inserts a missing `--` before the child command in `kvctl lock NAME COMMAND...` and `kvctl
 * elect`, before the command line is parsed. Without it, commander would treat the child's options
 * as options of kvctl. Users expect the rule of env and nohup: everything after the child command's
 * name belongs to the child. `args` holds all arguments of kvctl.
 */
export function withCommandApart(program: Command, args: readonly string[]): readonly string[] {
  let runner: Command | undefined;
  // Whether the NAME argument has been seen. The next positional argument starts the child command.
  let isNamed = false;
  for (let at = 0; at < args.length; at++) {
    const word = args[at] as string;
    if (word === '--') return args;
    if (word.length > 1 && word.startsWith('-')) {
      const options = [...program.options, ...(runner?.options ?? [])];
      if (takesNext(options, word)) at++;
    } else if (runner === undefined) {
      if (!RUNNERS.has(word)) return args;
      runner = program.commands.find((command) => command.name() === word);
    } else if (isNamed) {
      return [...args.slice(0, at), '--', ...args.slice(at)];
    } else isNamed = true;
  }
  return args;
}

/** Whether the next word is the option's value, as in `--ttl 1m` and not in `--ttl=1m`. */
function takesNext(options: readonly Option[], word: string): boolean {
  return options.some(({ long, short, required }) => required && (word === long || word === short));
}
