import { availableParallelism } from 'node:os';
import { defineConfig, type TestProjectInlineConfiguration } from 'vitest/config';
import { CountReporter } from './count-reporter.js';

// The path of a test file tells its project. README.md says which command runs which.

const LONG = ['long/**/*'];
/** Slow by nature: many seeds, many starts of kvctl, or real nodes that must recover. */
const SLOW = ['**/*.slow'];
/** They need Chromium on the PATH. */
const BROWSER = ['browser/**/*'];
/** They need Linux and a C compiler. */
const DISK = ['disk/**/*'];
/** They need Linux, root, and the programs that hosts/README.md names. */
const HOSTS = ['hosts/**/*'];
const PROCESSES = ['integration/**/*'];
const FAST = ['{core,coordinator,client,replica,cli,cluster,house,sim}/**/*'];

const filesOf = (patterns: string[]) => patterns.map((each) => `dist/test/${each}.test.js`);

function project(
  name: string,
  [own, ...others]: readonly [string[], ...string[][]],
  settings: TestProjectInlineConfiguration['test'],
): TestProjectInlineConfiguration {
  return {
    test: {
      name,
      include: filesOf(own),
      exclude: filesOf(others.flat()),
      setupFiles: ['dist/test/setup.js'],
      // Generous, so that only a test that hangs fails, and not one on a slow machine.
      testTimeout: 60_000,
      hookTimeout: 60_000,
      execArgv: ['--max-semi-space-size=64'],
      // Vitest's own transform makes hot code ten times slower, so it gets only the test files.
      server: { deps: { external: [/\/dist\/.*(?<!\.test)\.js$/] } },
      ...settings,
    },
  };
}

const MINUTES = { testTimeout: 1_200_000, hookTimeout: 1_200_000 };

export default defineConfig({
  test: {
    // One more than cores, because tests often wait. There are ports for four files at once.
    maxWorkers: Math.min(availableParallelism() + 1, 4),
    reporters: ['default', new CountReporter()],
    projects: [
      project('fast', [FAST, SLOW], { isolate: false }),
      project('processes', [PROCESSES, SLOW], {}),
      project('rest', [['**/*'], FAST, PROCESSES, SLOW, LONG, BROWSER, DISK, HOSTS], {
        isolate: false,
      }),
      project('slow', [SLOW], { ...MINUTES, sequence: { groupOrder: 1 } }),
      project('long', [LONG], { ...MINUTES, maxWorkers: 1, sequence: { groupOrder: 2 } }),
      project('disk', [DISK], { testTimeout: 300_000, sequence: { groupOrder: 4 } }),
      project('hosts', [HOSTS], { testTimeout: 180_000, sequence: { groupOrder: 5 } }),
      project('browser', [BROWSER], { maxWorkers: 1, sequence: { groupOrder: 3 } }),
    ],
  },
});
