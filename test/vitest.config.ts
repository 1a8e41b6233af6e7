import { availableParallelism } from 'node:os';
import { defineConfig, type TestProjectInlineConfiguration } from 'vitest/config';
import { CountReporter } from './count-reporter.js';

// The path of a test file tells its project. README.md says which command runs which.

const LONG = ['system/long/**/*'];
/** Slow by nature: many seeds, many starts of kvctl, or real nodes that must recover. */
const SLOW = ['**/*.slow'];
/** They need Chromium on the PATH. */
const BROWSER = ['system/browser/**/*'];
/** They need Linux and a C compiler. */
const DISK = ['system/disk/**/*'];
/** They need Linux, root, and the programs that system/hosts/README.md names. */
const HOSTS = ['system/hosts/**/*'];
/** They need Linux, root, and the programs that system/kubernetes/README.md names. */
const KUBERNETES = ['system/kubernetes/**/*'];
const FEATURES = ['features/**/*'];
const PROCESSES = ['system/integration/**/*'];
const FAST = [
  'unit/{core,coordinator,client,replica,cli,cluster}/**/*',
  'conventions/*',
  'sim/**/*',
];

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
      project('features', [FEATURES, SLOW], { isolate: false }),
      project(
        'rest',
        [['**/*'], FAST, FEATURES, PROCESSES, SLOW, LONG, BROWSER, DISK, HOSTS, KUBERNETES],
        {
          isolate: false,
        },
      ),
      project('slow', [SLOW], { ...MINUTES, sequence: { groupOrder: 1 } }),
      project('long', [LONG], { ...MINUTES, maxWorkers: 1, sequence: { groupOrder: 2 } }),
      project('disk', [DISK], { testTimeout: 300_000, sequence: { groupOrder: 4 } }),
      project('hosts', [HOSTS], { testTimeout: 600_000, sequence: { groupOrder: 5 } }),
      project('kubernetes', [KUBERNETES], {
        testTimeout: 600_000,
        hookTimeout: 180_000,
        maxConcurrency: 2,
        sequence: { groupOrder: 6 },
      }),
      project('browser', [BROWSER], { maxWorkers: 1, sequence: { groupOrder: 3 } }),
    ],
  },
});
