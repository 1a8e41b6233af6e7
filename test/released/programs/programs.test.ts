// Tests the rule that compares two builds (compare.ts), on made-up results. A caller that fails on
// the new build is a regression only if it succeeds on the old build, even on a slower cluster.
//
// A program is a generated workload, and `drawProgram(seed)` returns one. Each of its callers makes
// one kind of SDK call at one pace: as a burst, as a steady trickle, or rarely.

import { describe, expect, test } from 'vitest';
import type { RunConditions } from './cluster.js';
import { compareBuilds } from './compare.js';
import { CALL_KINDS } from './kinds/all.js';
import { drawProgram } from './program.js';
import { describeComparison } from './report.js';
import { Tally, type CallerResult } from './tally.js';

const OK: CallerResult = { calls: 10, slowestMs: 1, failures: [], lostLeases: [] };
const ERRORS = [{ code: 'OVERLOADED', count: 2, firstMessage: 'too much' }];
const FAILED: CallerResult = { ...OK, failures: ERRORS };
const LEASE_LOST: CallerResult = { ...OK, lostLeases: ERRORS };

/**
 * Compares one caller's results: on the old build, on the old build slowed down, and on the new.
 */
function compare(old: CallerResult, slower: CallerResult, current: CallerResult) {
  const runOld = (_: unknown, { slowness }: RunConditions) =>
    Promise.resolve([slowness > 1 ? slower : old]);
  return compareBuilds(drawProgram(1), runOld, () => Promise.resolve([current]));
}

describe('a comparison', () => {
  test.each([
    // Name, result on the old build, on the slowed old build, on the new build, and the
    // regressions.
    ['reports a caller that fails only on the new build', OK, OK, FAILED, ['failures']],
    ['reports a lease that only the new build loses', OK, OK, LEASE_LOST, ['lostLeases']],
    [
      'reports a newly lost lease, even if calls failed on the old build',
      FAILED,
      FAILED,
      LEASE_LOST,
      ['lostLeases'],
    ],
    ['accepts a caller that also fails on the old build', FAILED, OK, FAILED, []],
    ['accepts a caller that also fails on the slowed old build', OK, FAILED, FAILED, []],
    ['accepts a caller that fails only on the old build', FAILED, FAILED, OK, []],
  ])('%s', async (_, old, slower, current, expected) => {
    const { regressions } = await compare(old, slower, current);
    expect(regressions.map(({ what }) => what)).toEqual(expected);
  });

  test.each([
    ['accepts a caller that is shed by a queue that shed others on the old build', 'too much', 0],
    ['reports a caller that is shed by another queue', 'too many deletions', 1],
  ])('%s', async (_, reason, expected) => {
    // The end of the message identifies the queue that shed the call. The second caller is shed
    // with 'too much' on both builds, and the first one only on the new build.
    const failures = [{ code: 'OVERLOADED', count: 1, firstMessage: `not sent: ${reason}` }];
    const { regressions } = await compareBuilds(
      drawProgram(1),
      () => Promise.resolve([OK, FAILED]),
      () => Promise.resolve([{ ...OK, failures }, FAILED]),
    );
    expect(regressions).toHaveLength(expected);
  });

  test('is reported with the caller and its errors', async () => {
    const program = drawProgram(1);
    const callers = program.callers.slice(0, 1);
    const report = describeComparison(
      { ...program, callers, holders: [] },
      await compare(OK, OK, FAILED),
    );
    expect(report).toContain(`REGRESSION: ${callers[0]?.kind}: trickle of`);
    expect(report).toContain('new: 2 OVERLOADED of 10');
    expect(report).toContain('OVERLOADED: too much');
  });
});

test('a call that never ends counts as failed', () => {
  const tally = new Tally(() => 0);
  void tally.call(() => new Promise(() => {}));
  expect(tally.result().failures).toMatchObject([{ code: 'unfinished', count: 1 }]);
});

test('successive seeds use every kind of call at every pace, near and far', () => {
  const kinds = Object.keys(CALL_KINDS).length;
  const programs = Array.from({ length: kinds + 2 }, (_, seed) => drawProgram(seed));
  const uses = programs.flatMap(({ callers, distanceMs }) =>
    callers.map(({ kind, pace }) => `${kind} ${pace} ${distanceMs}`),
  );
  // There are three paces and two distances.
  expect(new Set(uses).size).toBe(kinds * 3 * 2);
});
