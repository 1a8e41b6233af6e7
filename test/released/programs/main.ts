import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { Command, InvalidArgumentError, Option } from 'commander';
import { ROOT } from '../../support/paths.js';
import { builtCheckout, commitOf } from '../checkout.js';
import { LATEST, RELEASED, type Release } from '../releases.js';
import { compareBuilds } from './compare.js';
import { drawProgram } from './program.js';
import { describeComparison, summarizeComparison } from './report.js';
import { runProgram } from './run.js';

interface Flags {
  readonly from: number;
  readonly seeds: number;
  readonly seed?: number;
  readonly old: string;
  readonly new?: string;
}

const BAD_USAGE = 2;

const command: Command = new Command('programs')
  .description(
    'Runs seeded programs on two builds, and reports the callers that only the new one fails.',
  )
  .option('--from <seed>', 'the first seed', wholeNumber(0), 1)
  .option('--seeds <count>', 'how many programs to run', wholeNumber(1), 50)
  .addOption(
    new Option('--seed <seed>', 'run only this program, and print all its callers')
      .argParser(wholeNumber(0))
      .conflicts(['from', 'seeds']),
  )
  .option('--old <build>', 'a release, a commit or a built checkout', LATEST)
  .option('--new <build>', 'likewise (default: this checkout)')
  .addHelpText(
    'after',
    '\nExits with 1 if it finds a regression, and with 2 if an option is invalid.',
  )
  .exitOverride(({ exitCode }) => process.exit(exitCode === 0 ? 0 : BAD_USAGE));

const flags = command.parse().opts<Flags>();
const oldCheckout = checkoutOf('--old', flags.old);
const newCheckout = flags.new === undefined ? ROOT : checkoutOf('--new', flags.new);
const [first, count] = flags.seed === undefined ? [flags.from, flags.seeds] : [flags.seed, 1];
const builds = `--old ${flags.old}${flags.new === undefined ? '' : ` --new ${flags.new}`}`;
const broken: number[] = [];

for (let seed = first; seed < first + count; seed++) {
  // Printed first, so that a build that crashes leaves its seed behind.
  process.stdout.write(`[${seed - first + 1}/${count}] seed ${seed}: `);
  const program = drawProgram(seed);
  const comparison = await compareBuilds(
    program,
    runProgram.bind(undefined, oldCheckout),
    runProgram.bind(undefined, newCheckout),
  );
  const isBroken = comparison.regressions.length > 0;
  console.log(summarizeComparison(comparison));
  if (isBroken || flags.seed !== undefined) console.log(describeComparison(program, comparison));
  if (!isBroken) continue;
  broken.push(seed);
  console.log(`  Replay it with: npm run programs -- --seed ${seed} ${builds}\n`);
}
console.log(
  `Programs with a regression: ${broken.length} of ${count}${broken.length > 0 ? `. Seeds: ${broken.join(', ')}` : ''}.`,
);
process.exitCode = broken.length > 0 ? 1 : 0;

function checkoutOf(option: string, build: string): string {
  if (existsSync(join(build, 'dist', 'test', 'sim'))) return resolve(build);
  const ref = Object.hasOwn(RELEASED, build) ? RELEASED[build as Release] : build;
  try {
    commitOf(ref);
  } catch {
    command.error(
      `error: ${option}: '${build}' is not a built checkout, or a release or commit in this clone. A shallow clone needs git fetch --unshallow.`,
    );
  }
  return builtCheckout(ref);
}

function wholeNumber(least: number): (text: string) => number {
  return (text) => {
    if (/^\d{1,15}$/.test(text) && Number(text) >= least) return Number(text);
    throw new InvalidArgumentError(`Give a whole number of at least ${least}.`);
  };
}
