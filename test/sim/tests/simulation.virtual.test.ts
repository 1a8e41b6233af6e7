// Tests the simulation itself. `run` simulates a cluster with faults for `faultsMs`, and returns
// the violations of its laws, the guarantees that it checks. `traceHash` is a hash of all events of
// a run. A `Defect` plants a bug in the nodes or clients.
import { describe, expect, test, vi } from 'vitest';
import { takeFailedAssertions } from '../../support/assertions.js';
import type { Defect } from '../defects/defect.js';
import { cloneWriters } from '../defects/defects.js';
import { run } from '../run.js';
import { SCENARIOS } from './scenarios.js';
import { lawsOf } from '../check/laws.js';

describe('a simulated cluster', () => {
  test('violates no law, repeats its run for the same seed, and runs differently for another', async () => {
    const first = await run({ seed: 3, faultsMs: 4_000 });
    const traced = await run({ seed: 3, faultsMs: 4_000, traceLines: 100 });
    const other = await run({ seed: 4, faultsMs: 4_000 });
    expect([...first.violations, ...other.violations]).toEqual([]);
    expect(traced.history).toEqual(first.history);
    expect(traced.traceHash).toBe(first.traceHash);
    expect(traced.trace).toHaveLength(100);
    expect(other.traceHash).not.toBe(first.traceHash);
  });
});

describe('the checker', () => {
  test('fails a run with a failed assertion, although the node has caught it', async () => {
    const defect: Defect = {
      name: 'one promise is not made',
      node: ({ replica }) =>
        void vi.spyOn(replica.promises, 'prepare').mockReturnValueOnce(undefined),
    };
    const { violations } = await run({ seed: 1, nodes: 3, faults: [], faultsMs: 500, defect });
    const message = 'a promise would be acknowledged without being stored';
    expect(violations[0]?.problem).toContain(`assertion failed: KvError: ${message}`);
    expect(takeFailedAssertions()).toEqual([message]);
  });

  test('reports two writers with the same id under unique-versions, and not under equal-replicas', async () => {
    // Gives clients the same writer id, so that different writes can get the same version.
    const clones = { name: 'clones', linker: cloneWriters };
    const result = await run({ seed: 1, faultsMs: 5_000, defect: clones });
    const laws = lawsOf(result.violations);
    expect(laws).toContain('unique-versions');
    expect(laws).not.toContain('equal-replicas');
  });
});

// Each scenario has the options and seeds of runs that are kept as regression tests.
describe('all laws hold in the regression scenario:', () => {
  for (const { name, options, seeds } of SCENARIOS) {
    test(name, async () => {
      for (const seed of seeds) {
        const { violations } = await run({ ...options, seed });
        expect(violations.map(({ law, problem }) => `${law}: ${problem}`)).toEqual([]);
      }
    });
  }
});
