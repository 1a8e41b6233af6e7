import { appendFileSync } from 'node:fs';
import type { Reporter, TestModule } from 'vitest/node';

/**
 * Appends a line for each skipped test to the file that `SKIPPED_TESTS_FILE` names. `.ci/run` sets
 * it, and ends with that list.
 */
export const skipReporter: Reporter = {
  onTestModuleEnd(module: TestModule): void {
    const file = process.env['SKIPPED_TESTS_FILE'];
    if (file === undefined) return;
    for (const test of module.children.allTests()) {
      const result = test.result();
      if (result.state !== 'skipped') continue;
      const reason = result.note === undefined ? '' : ` (${result.note})`;
      appendFileSync(file, `${module.relativeModuleId}: ${test.fullName}${reason}\n`);
    }
  },
};
