import { tmpdir } from 'node:os';
import { Command, InvalidArgumentError, Option } from 'commander';

/** The command line of a benchmark, with `--folder`. */
export function benchCommand(name: string, description: string): Command {
  return new Command(`npm run bench -- ${name}`)
    .description(description)
    .option('--folder <folder>', 'where the data lies: writes wait for its disk', tmpdir());
}

/** `--rows`, which selects all of these by default. */
export function rowsOption(names: readonly string[]): Option {
  return new Option('--rows <names>', `only some of ${names.join(', ')}, with commas between them`)
    .default(names, 'all')
    .argParser(namesAmong('row', names));
}

/** Parses some of these names, with commas between them. */
export function namesAmong(noun: string, names: readonly string[]): (text: string) => string[] {
  return (text) => {
    const unknown = text.split(',').find((name) => !names.includes(name));
    if (unknown === undefined) return text.split(',');
    throw new InvalidArgumentError(`No ${noun} is called "${unknown}": ${names.join()}`);
  };
}

export function positive(text: string): number {
  const number = Number(text);
  if (Number.isFinite(number) && number > 0) return number;
  throw new InvalidArgumentError('It must be a number above 0.');
}

export function wholeFrom(least: number): (text: string) => number {
  return (text) => {
    if (Number.isSafeInteger(Number(text)) && Number(text) >= least) return Number(text);
    throw new InvalidArgumentError(`It must be a whole number, at least ${least}.`);
  };
}
