// Tests the generated programs with which two builds are compared (README.md). A program has
// several callers, each of which makes one kind of SDK call on a simulated cluster.
//
// Its `holders` hold leases meanwhile. `drawProgram(seed)` generates a program, whose `capacity` is
// the number of requests per second that its nodes can start. `ApiTrace` records which methods of
// the public API are called.

import { expect, test } from 'vitest';
import { ROOT } from '../../support/paths.js';
import { ApiTrace } from './api-trace.js';
import { CALL_KINDS } from './kinds/all.js';
import { drawProgram, type SeededProgram } from './program.js';
import { runProgram } from './run.js';
import { releasedFacts } from '../breaks.js';

/** A cluster at normal speed. */
const CONDITIONS = { slowness: 1, jitter: 0 };

/** A program that makes a few calls of each of these kinds, with generous timeouts. */
function easyProgram(kinds: readonly string[], calls = 2): SeededProgram {
  const caller = {
    pace: 'burst',
    calls,
    gapMs: 0,
    startMs: 0,
    keys: calls,
    valueBytes: 10,
    timeoutMs: 5_000,
  } as const;
  return {
    ...drawProgram(1),
    nodes: 3,
    capacity: 2_000,
    callers: kinds.map((kind) => ({ ...caller, kind })),
  };
}

// A comparison ignores callers that fail on the old build, so a kind that always fails tests
// nothing.
test('every kind of call succeeds, and together they call every method of the latest release', async () => {
  const api = new ApiTrace();
  // At first, the trace must list the methods as uncalled, or the last assertion proves nothing.
  expect(api.uncalled()).toEqual(
    expect.arrayContaining(['Kv.get', 'Kv.count', 'Stream.delete', 'SagaChanges.put']),
  );
  const program = easyProgram(Object.keys(CALL_KINDS));
  const results = await runProgram(ROOT, program, CONDITIONS, (kv) => api.trace(kv));
  const errors = [...program.callers, ...program.holders].flatMap(({ kind }, index) => {
    const { failures = [], lostLeases = [] } = results[index] ?? {};
    return [...failures, ...lostLeases].map(({ firstMessage }) => `${kind}: ${firstMessage}`);
  });
  expect(errors).toEqual([]);
  // A program runs on both releases, so it cannot use a new method.
  const released = new Set(releasedFacts('api.txt').map((fact) => /^[\w.]+/.exec(fact)?.[0]));
  expect(released).toContain('Kv.get');
  const uncalled = api.uncalled().filter((method) => released.has(method));
  expect(uncalled, 'Use these methods in test/released/programs/kinds/').toEqual([]);
});

test('a program has the same results each time', async () => {
  const program = easyProgram(['saga', 'job that a worker runs', 'stream delete', 'lock']);
  const first = await runProgram(ROOT, program, CONDITIONS);
  expect(await runProgram(ROOT, program, CONDITIONS)).toEqual(first);
});

test('a burst takes as long as the capacity of the nodes demands', async () => {
  // 1,000 calls take one second at 2,000 calls per second and half the speed.
  const program = { ...easyProgram(['get at ONE'], 1_000), nodes: 1, holders: [] };
  const [result] = await runProgram(ROOT, program, { ...CONDITIONS, slowness: 2 });
  expect(result?.slowestMs).toBeGreaterThan(950);
  expect(result?.slowestMs).toBeLessThan(1_100);
});
