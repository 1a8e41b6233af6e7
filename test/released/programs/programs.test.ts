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
const LOST: CallerResult = { ...OK, lostLeases: ERRORS };

function compare(old: CallerResult, slower: CallerResult, current: CallerResult) {
  const runOld = (_: unknown, { slowness }: RunConditions) =>
    Promise.resolve([slowness > 1 ? slower : old]);
  return compareBuilds(drawProgram(1), runOld, () => Promise.resolve([current]));
}

describe('a comparison', () => {
  test.each([
    ['reports a caller that fails only on the new build', OK, OK, FAILED, ['failures']],
    ['reports a lease that only the new build loses', OK, OK, LOST, ['lostLeases']],
    [
      'reports a lost lease of a caller whose calls failed before',
      FAILED,
      FAILED,
      LOST,
      ['lostLeases'],
    ],
    ['accepts a caller that failed before', FAILED, OK, FAILED, []],
    ['accepts a caller that had no headroom', OK, FAILED, FAILED, []],
    ['accepts a caller that has begun to succeed', FAILED, FAILED, OK, []],
  ])('%s', async (_, old, slower, current, expected) => {
    const { regressions } = await compare(old, slower, current);
    expect(regressions.map(({ what }) => what)).toEqual(expected);
  });

  test.each([
    ['accepts a caller that is shed by a queue that shed others before', 'too much', 0],
    ['reports a caller that is shed by another queue', 'too many deletions', 1],
  ])('%s', async (_, reason, expected) => {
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
  expect(new Set(uses).size).toBe(kinds * 3 * 2);
});
