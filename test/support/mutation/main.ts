// Usage: npm run mutate -- AREA|FILE[:FROM-TO] [options of `stryker run`]
//
// Runs Stryker with the tests of one area. npx installs it on demand, because it needs Node.js 22
// and the other development dependencies must install on Node.js 20.
import { spawnSync } from 'node:child_process';
import { AREAS, codeOf, testsOf } from './areas.js';

const STRYKER_VERSION = '10.1.1';

if (Number.parseInt(process.versions.node) < 22)
  fail(`Mutation testing needs Node.js 22 or newer, and this is ${process.version}.`);

const [target = '', ...options] = process.argv.slice(2);
const file = target.replace(/:\d+-\d+$/, '');
const [name, area] =
  Object.entries(AREAS).find(([key, each]) => key === target || codeOf(each).includes(file)) ??
  fail(
    `Name an area (${Object.keys(AREAS).join(', ')}), or a file of one as FILE or FILE:FROM-TO.`,
  );

const { status, error } = spawnSync(
  'npx',
  [
    '--yes',
    `--package=@stryker-mutator/core@${STRYKER_VERSION}`,
    `--package=@stryker-mutator/vitest-runner@${STRYKER_VERSION}`,
    'stryker',
    'run',
    'test/stryker.config.json',
    `--mutate=${name === target ? codeOf(area).join() : target}`,
    ...options,
  ],
  {
    stdio: 'inherit',
    // vitest.mutation.config.ts reads this list.
    env: { ...process.env, QUORATE_MUTATION_TESTS: testsOf(area).join() },
    // On Windows, npx is a .cmd file, which only a shell can start.
    shell: process.platform === 'win32',
  },
);
if (error) throw error;
process.exitCode = status ?? 1;

function fail(message: string): never {
  console.error(message);
  process.exit(1);
}
