// Tests the comparison of releases in test/released/programs, which runs the same seeded
// application on two builds. It must find the known regressions of 0.10.0, and none where there is
// none.
//
// A seed draws a program of callers and lock holders. A caller makes its calls in a `burst`, as a
// steady `trickle`, or only occasionally (`quiet`). A regression is a caller or holder that
// succeeds on the old build with room to spare, and fails on the new one.

import { expect, test } from 'vitest';
import { builtCheckout } from '../../released/checkout.js';
import { compareBuilds } from '../../released/programs/compare.js';
import { drawProgram, type SeededProgram } from '../../released/programs/program.js';
import { runProgram } from '../../released/programs/run.js';

const RELEASE_0_9 = '484c8b4b';
const RELEASE_0_10 = '9989e1f0';
/** As many seeds as the `upgrades` suite runs. */
const SEED_COUNT = 50;

const runnerOf = (ref: string) => runProgram.bind(undefined, builtCheckout(ref));

/**
 * Names the program's parts, such as `trickle scan` or `held lock`, in the order of its results.
 */
function titlesOf({ callers, holders }: SeededProgram): string[] {
  return [
    ...callers.map(({ pace, kind }) => `${pace} ${kind}`),
    ...holders.map(({ kind }) => `held ${kind}`),
  ];
}

/**
 * Returns the first seed whose program has `cause`, and in which 0.10.0 breaks all of `victims`.
 */
async function findRegression(
  cause: RegExp,
  victims: readonly RegExp[],
): Promise<number | undefined> {
  const [runOld, runNew] = [runnerOf(RELEASE_0_9), runnerOf(RELEASE_0_10)];
  for (let seed = 1; seed <= SEED_COUNT; seed++) {
    const program = drawProgram(seed);
    const titles = titlesOf(program);
    // The other programs could not match, so running them would only take time.
    if (!titles.some((title) => cause.test(title))) continue;
    const { regressions } = await compareBuilds(program, runOld, runNew);
    const broken = regressions.map(({ index }) => titles[index] as string);
    if (victims.every((victim) => broken.some((title) => victim.test(title)))) return seed;
  }
  return undefined;
}

test('the comparison finds that 0.10.0 starves a get and a lock beside a burst of callback transactions', async () => {
  expect(
    await findRegression(/^burst callback transaction/, [/^quiet get at/, /^held lock$/]),
  ).toBeDefined();
});

test('the comparison finds that 0.10.0 refuses a trickle of stream deletions', async () => {
  const deletions = /^trickle stream delete$/;
  expect(await findRegression(deletions, [deletions])).toBeDefined();
});

test('a release that is compared with itself has no regression, although callers that barely succeeded may fail in the other run', async () => {
  const run = runnerOf(RELEASE_0_10);
  let marginalDifferences = 0;
  // `atTheEdge` lists the differences of callers that barely succeeded. Two are enough examples.
  for (let seed = 1; seed <= SEED_COUNT && marginalDifferences < 2; seed++) {
    const { regressions, atTheEdge } = await compareBuilds(drawProgram(seed), run, run);
    expect(regressions, `seed ${seed}`).toEqual([]);
    marginalDifferences += atTheEdge.length;
  }
  expect(marginalDifferences).toBeGreaterThan(0);
});
