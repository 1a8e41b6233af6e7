// The configuration with which Stryker runs the tests of one area. See support/mutation/main.ts.
import { mergeConfig } from 'vitest/config';
import { BaseSequencer, type Reporter, type TestSpecification } from 'vitest/node';
import { project } from './vitest.config.js';

const include = process.env['QUORATE_MUTATION_TESTS']?.split(',') ?? [];

/** The longest time that each test file has taken. Most runs include only some of its tests. */
const durations = new Map<string, number>();
const durationOf = ({ moduleId }: { moduleId: string }) => durations.get(moduleId) ?? 0;

const stopwatch: Reporter = {
  onTestModuleEnd(module) {
    durations.set(module.moduleId, Math.max(durationOf(module), module.diagnostic().duration));
  },
};

/** Runs the quickest files first, because the first failure ends the run of a mutant. */
class QuickestFirst extends BaseSequencer {
  override sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    return Promise.resolve(files.toSorted((a, b) => durationOf(a) - durationOf(b)));
  }
}

export default mergeConfig(project('mutation', [[]], { include, isolate: false }), {
  test: { reporters: [stopwatch], sequence: { sequencer: QuickestFirst } },
});
