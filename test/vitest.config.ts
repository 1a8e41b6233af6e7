import { availableParallelism } from 'node:os';
import { basename, join } from 'node:path';
import { defineConfig, type TestProjectInlineConfiguration } from 'vitest/config';
import { parseCLI } from 'vitest/node';
import manifest from '../package.json' with { type: 'json' };
import { compiledModules } from './compiled-modules.js';
import { CountReporter } from './count-reporter.js';
import { skipReporter } from './skip-reporter.js';
import { ROOT } from './support/paths.js';

// The path of a test file decides its project. README.md says which command runs which.

const LONG = ['system/long/**/*'];
/** Slow, but independent of the machine's speed: they use virtual time, or no time at all. */
const VIRTUAL = ['**/*.virtual'];
/** The longest virtual tests, which sweep over seeds or loads. The CI gate has no time for them. */
const SWEEPS = [
  'sim/tests/{around,call-order,copies,defects,expired-values,hot-key,pauses,stage-defects,weak-writes}.virtual',
  'features/apps/queue-law.virtual',
  'features/backup/contended-keys.virtual',
  'features/console/fault-pairs.virtual',
  'features/regions/local-levels.virtual',
  'features/streams/{laws,purge-races}.virtual',
  'features/updates/laws.virtual',
  'features/overload/{bursts,fitting-work,laws,rates}.virtual',
  'unit/client/overload.virtual',
  'features/guarantees/*.virtual',
  'features/guards/model.virtual',
  'features/stages/{faults,model/model}.virtual',
];
/** Slow because they wait for real processes, sockets or disks. */
const SLOW = ['**/*.slow'];
/** They need Chromium on the PATH. */
const BROWSER = ['system/browser/**/*'];
/** They need Linux and a C compiler. */
const DISK = ['system/disk/**/*'];
/** They need Linux, root, and the programs that system/hosts/README.md names. */
const HOSTS = ['system/hosts/**/*'];
/** They need Linux, root, and the programs that system/kubernetes/README.md names. */
const KUBERNETES = ['system/kubernetes/**/*'];
/** They need Linux, root, and system/image/sandbox.sh around them. */
const IMAGE = ['system/image/**/*'];
const FEATURES = ['features/**/*', 'released/{folders,application,sdk,answers}'];
/** These folders each have a command of their own, whatever their files are named. */
const OWN_COMMAND = [LONG, BROWSER, DISK, HOSTS, KUBERNETES, IMAGE];

const [, program = '', ...args] = process.argv;
/** Undefined in editors, which use the API of Vitest and see all tests. */
const command = /^vitest(\.mjs)?$/.test(basename(program))
  ? parseCLI(['vitest', ...args])
  : undefined;
const isDefaultRun = command?.filter.length === 0 && command.options.project === undefined;
/** Only `npm test` is sure to have built first. Coverage needs the sources. */
const runsCompiled =
  process.env['npm_lifecycle_event'] === 'test' && command?.options.coverage === undefined;

/** The examples import the package by its name, and must share its classes with the tests. */
const OWN_PACKAGE = Object.entries(manifest.exports).map(([subpath, entry]) => ({
  find: new RegExp(`^quorate${subpath.slice(1)}$`),
  replacement: join(
    ROOT,
    runsCompiled ? entry.default : entry.default.replace(/^\.\/dist\/(.*)\.js$/, '$1.ts'),
  ),
}));

const MINUTES = { testTimeout: 1_200_000, hookTimeout: 1_200_000 };

const filesOf = (patterns: string[]) => patterns.map((each) => `test/${each}.test.ts`);

/** A project with the files of the first group that are in none of the other groups. */
export function project(
  name: string,
  [own, ...others]: readonly [string[], ...string[][]],
  settings: TestProjectInlineConfiguration['test'],
): TestProjectInlineConfiguration {
  return {
    root: ROOT,
    plugins: runsCompiled ? [compiledModules] : [],
    resolve: { alias: OWN_PACKAGE },
    test: {
      name,
      include: filesOf(own),
      exclude: filesOf(others.flat()),
      setupFiles: ['test/setup.ts'],
      // Generous, so that only a test that hangs fails, and not one on a slow machine.
      testTimeout: 300_000,
      hookTimeout: 300_000,
      // Values in the names of `test.each` would be cut off after 40 characters.
      chaiConfig: { truncateThreshold: 200 },
      expect: { poll: { timeout: 120_000 } },
      // The projects and the suites of CI share the transformed modules.
      experimental: { fsModuleCache: true },
      // Many tests have handlers that fail on purpose.
      execArgv: ['--max-semi-space-size=64', '--disable-warning=QUORATE_BACKGROUND_ERROR'],
      // Node.js loads compiled code itself, be it of this build or of an earlier release.
      server: { deps: { external: [/\/dist\/.*\.js$/] } },
      ...settings,
    },
  };
}

export default defineConfig({
  root: ROOT,
  test: {
    ...(isDefaultRun && { project: ['default'] }),
    // One more than cores, because tests often wait. There are ports for four files at once.
    maxWorkers: Math.min(availableParallelism() + 1, 4),
    reporters: ['default', new CountReporter(), skipReporter],
    coverage: {
      include: ['{src,cli,cluster}/**/*.ts'],
      exclude: ['**/generated/**'],
      reportsDirectory: '.quorate/coverage',
    },
    projects: [
      // Files of one project share their workers, which then load and optimize each module once.
      project('default', [['**/*'], FEATURES, VIRTUAL, SLOW, ...OWN_COMMAND], { isolate: false }),
      project('features', [FEATURES, VIRTUAL, SLOW], { isolate: false }),
      project('virtual', [VIRTUAL, SWEEPS, ...OWN_COMMAND], {
        ...MINUTES,
        isolate: false,
      }),
      project('sweeps', [SWEEPS], { ...MINUTES, sequence: { groupOrder: 1 } }),
      project('slow', [SLOW, ...OWN_COMMAND], { ...MINUTES, sequence: { groupOrder: 2 } }),
      project('long', [LONG], { ...MINUTES, maxWorkers: 1, sequence: { groupOrder: 3 } }),
      project('browser', [BROWSER], { maxWorkers: 1, sequence: { groupOrder: 4 } }),
      project('disk', [DISK], { sequence: { groupOrder: 5 } }),
      project('hosts', [HOSTS], { testTimeout: 600_000, sequence: { groupOrder: 6 } }),
      project('kubernetes', [KUBERNETES], {
        testTimeout: 600_000,
        maxConcurrency: 2,
        sequence: { groupOrder: 7 },
      }),
      project('image', [IMAGE], { ...MINUTES, sequence: { groupOrder: 8 } }),
    ],
  },
});
