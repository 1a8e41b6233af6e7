import { describe, expect, test, vi } from 'vitest';
import { takeFailedAssertions } from '../../support/assertions.js';
import type { Defect } from '../defects/defect.js';
import { cloneWriters } from '../defects/defects.js';
import { run } from '../run.js';
import { SCENARIOS } from './scenarios.js';
import { lawsOf } from '../check/laws.js';

describe('a simulated cluster', () => {
  test('keeps every law, does the same again from the same seed, and something else from another', async () => {
    const first = await run({ seed: 3, faultsMs: 4_000 });
    const told = await run({ seed: 3, faultsMs: 4_000, traceLines: 100 });
    const other = await run({ seed: 4, faultsMs: 4_000 });
    expect([...first.violations, ...other.violations]).toEqual([]);
    expect(told.history).toEqual(first.history);
    expect(told.traceHash).toBe(first.traceHash);
    expect(told.trace).toHaveLength(100);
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

  test('does not take equal stamps of two writers for unequal replicas', async () => {
    const clones = { name: 'clones', linker: cloneWriters };
    const result = await run({ seed: 1, faultsMs: 5_000, defect: clones });
    const laws = lawsOf(result.violations);
    expect(laws).toContain('unique-versions');
    expect(laws).not.toContain('equal-replicas');
  });
});

describe('failures of the past', () => {
  for (const { name, wish, seeds } of SCENARIOS) {
    test(name, async () => {
      for (const seed of seeds) {
        const { violations } = await run({ ...wish, seed });
        expect(violations.map(({ law, problem }) => `${law}: ${problem}`)).toEqual([]);
      }
    });
  }
});
