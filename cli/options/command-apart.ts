import type { Command, Option } from 'commander';

/** Commands of kvctl that run another command. */
const RUNNERS: ReadonlySet<string> = new Set(['lock', 'elect']);

/**
 * Inserts a missing `--` before the command in `kvctl lock NAME COMMAND...`. Without it, commander
 * would take options of the command for options of kvctl. People expect the rule of env and nohup:
 * all that follows the command's name belongs to the command. `args` is the whole command line.
 */
export function withCommandApart(program: Command, args: readonly string[]): readonly string[] {
  let runner: Command | undefined;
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
