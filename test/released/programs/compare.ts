// Decides whether the new build has broken a program. README.md explains the rule.

import type { RunConditions } from './cluster.js';
import type { SeededProgram } from './program.js';
import type { CallerResult, ErrorCount } from './tally.js';

/** The old build must also pass on a cluster that takes this many times as long for everything. */
const HEADROOM = 1.25;
/**
 * There, quiet callers make this many times as many calls, and holders hold as many times the
 * leases.
 */
const SAMPLES = 5;

/** The jitters differ, so that comparing a build with itself tests the rule. */
const OLD: RunConditions = { slowness: 1, jitter: 0 };
const NEW: RunConditions = { slowness: 1, jitter: 1 };
const OLD_AND_SLOWER: RunConditions = { slowness: HEADROOM, jitter: 2 };

/** Runs a program on one build. */
export type BuildRunner = (
  program: SeededProgram,
  conditions: RunConditions,
) => Promise<readonly CallerResult[]>;

export interface ProgramDifference {
  /** The position among the program's callers and holders. */
  readonly index: number;
  readonly what: 'failures' | 'lostLeases';
}

export interface ProgramComparison {
  readonly before: readonly CallerResult[];
  readonly after: readonly CallerResult[];
  readonly regressions: readonly ProgramDifference[];
  /** Differences that do not count, because the old build had no headroom. */
  readonly atTheEdge: readonly ProgramDifference[];
}

export async function compareBuilds(
  program: SeededProgram,
  runOld: BuildRunner,
  runNew: BuildRunner,
): Promise<ProgramComparison> {
  const before = await runOld(program, OLD);
  const after = await runNew(program, NEW);
  const differences = before
    .flatMap((_, index) => (['failures', 'lostLeases'] as const).map((what) => ({ index, what })))
    .filter((each) => isClean(before, each) && !isClean(after, each));
  // Without a difference, this run could not change the verdict.
  const slower =
    differences.length > 0 ? await runOld(withMoreSamples(program), OLD_AND_SLOWER) : [];
  const hadHeadroom = (each: ProgramDifference): boolean =>
    isClean(slower, each) &&
    !(each.what === 'failures' && isShedByBoth(before, after[each.index]?.failures ?? []));
  return {
    before,
    after,
    regressions: differences.filter(hadHeadroom),
    atTheEdge: differences.filter((each) => !hadHeadroom(each)),
  };
}

/** Whether all `errors` come from queues that shed calls on the old build too. */
function isShedByBoth(before: readonly CallerResult[], errors: readonly ErrorCount[]): boolean {
  const oldReasons = new Set(before.flatMap(({ failures }) => failures.map(reasonOf)));
  return errors.every((error) => error.code === 'OVERLOADED' && oldReasons.has(reasonOf(error)));
}

/** The end of a message names the queue. Its start can say how long the call has waited. */
function reasonOf({ code, firstMessage }: ErrorCount): string {
  return `${code} ${firstMessage.split(': ').at(-1)}`;
}

/** A few calls or renewals can miss the bad moments of a run by luck, but many cannot. */
function withMoreSamples(program: SeededProgram): SeededProgram {
  const callers = program.callers.map((caller) => {
    if (caller.pace !== 'quiet') return caller;
    const { calls, gapMs, keys } = caller;
    return { ...caller, calls: calls * SAMPLES, gapMs: gapMs / SAMPLES, keys: keys * SAMPLES };
  });
  const holders = program.holders.map((holder) => ({ ...holder, leases: holder.leases * SAMPLES }));
  return { ...program, callers, holders };
}

function isClean(results: readonly CallerResult[], { index, what }: ProgramDifference): boolean {
  return results[index]?.[what].length === 0;
}
