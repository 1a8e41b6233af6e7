// Runs the tests that reach a mutant, with one vitest for all mutants and a new worker for each.
import { basename, relative, resolve } from 'node:path';
import {
  BaseSequencer,
  createVitest,
  type Reporter,
  type TestSpecification,
  type Vitest,
} from 'vitest/node';
import type { KnownTest } from './coverage.js';
import { killWorker, watchWorker } from './worker.js';

/** About what it costs to load a test file. */
const FILE_MS = 150;
/** Failures that a busy machine can cause without any mutant. */
const TIMEOUT = /timed?[ _]?out|deadline|in time|within \d/i;

interface Result {
  /** `unclear`: tests failed, but possibly not because of the mutant. It does not count as a kill. */
  readonly verdict: 'killed' | 'survived' | 'unclear';
  readonly reason: string;
}

interface Failure {
  readonly reason: string;
  /** Set if a single test is to blame. */
  readonly test?: KnownTest | undefined;
  readonly needsConfirming: boolean;
}

class GivenOrder extends BaseSequencer {
  override sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    return Promise.resolve(files);
  }
}

export class Trials {
  #vitest!: Vitest;
  #reporter: Reporter = {};

  static async start(): Promise<Trials> {
    // Vitest may still write to a worker that was ended.
    process.on('uncaughtException', (error: NodeJS.ErrnoException) => {
      if (error.code !== 'EPIPE' && error.code !== 'ERR_IPC_CHANNEL_CLOSED') throw error;
    });
    const trials = new Trials();
    trials.#vitest = await createVitest('test', {
      config: false,
      watch: false,
      include: ['dist/test/**/*.test.js'],
      setupFiles: ['dist/test/setup.js', 'dist/test/support/mutation/setup.js'],
      server: { deps: { external: [/\/dist\/.*(?<!\.test)\.js$/] } },
      execArgv: ['--max-semi-space-size=64'],
      testTimeout: 0,
      hookTimeout: 0,
      isolate: false,
      maxWorkers: 1,
      sequence: { sequencer: GivenOrder },
      reporters: [
        {
          onTestCaseResult: (test) => trials.#reporter.onTestCaseResult?.(test),
          onTestModuleEnd: (module) => trials.#reporter.onTestModuleEnd?.(module),
        },
      ],
    });
    await trials.#vitest.standalone();
    return trials;
  }

  /** Runs test files without a mutant, and reports what the passing tests of each file reach. */
  async learn(
    files: readonly string[],
    onFile: (file: string, tests: KnownTest[]) => void,
  ): Promise<void> {
    if (files.length === 0) return;
    this.#reporter = {
      onTestModuleEnd(module) {
        const file = relative('.', module.moduleId);
        for (const { message } of module.errors()) console.error(`${file} fails: ${message}`);
        for (const { fullName } of module.children.allTests('failed'))
          console.error(`Left out, since it fails anyway: ${fullName}`);
        const tests = Array.from(module.children.allTests('passed'), (test) => {
          const { cpuMs = 0, reached = [] } = test.meta();
          return { file, id: test.id, cpuMs, reached };
        });
        onFile(file, tests);
      },
    };
    const project = this.#vitest.getRootProject();
    const { unhandledErrors } = await this.#vitest.runTestSpecifications(
      files.map((file) => project.createSpecification(resolve(file))),
    );
    if (unhandledErrors.length > 0) throw new Error('tests fail', { cause: unhandledErrors });
  }

  /**
   * Runs the first tests that reach the mutant, for `budgetMs` of CPU time or until one fails. A timeout,
   * hang or crash counts only if the test then passes without the mutant, and fails with it again.
   */
  async judge(mutant: string, reaching: readonly KnownTest[], budgetMs: number): Promise<Result> {
    if (reaching.length === 0) return { verdict: 'survived', reason: 'no test reaches it' };
    const tests: KnownTest[] = [];
    let cpuMs = 0;
    for (const test of reaching) {
      if (cpuMs >= budgetMs) break;
      cpuMs += test.cpuMs + (tests.some(({ file }) => file === test.file) ? 0 : FILE_MS);
      tests.push(test);
    }

    const failure = await this.#findFailure(mutant, tests);
    if (failure === undefined)
      return { verdict: 'survived', reason: `${tests.length} of ${reaching.length} tests ran` };
    const { reason, test, needsConfirming } = failure;
    if (!needsConfirming) return { verdict: 'killed', reason };
    const suspects = test ? [test] : tests;
    if (await this.#findFailure('none', suspects))
      return { verdict: 'unclear', reason: `${reason}, also without the mutant` };
    if (await this.#findFailure(mutant, suspects))
      return { verdict: 'killed', reason: `${reason}, confirmed` };
    return { verdict: 'unclear', reason: `${reason}, but only once` };
  }

  close(): Promise<void> {
    process.exitCode = 0;
    return this.#vitest.close();
  }

  /** Runs the tests with the mutant switched on, and stops at the first failure. */
  async #findFailure(mutant: string, tests: readonly KnownTest[]): Promise<Failure | undefined> {
    let failure: Failure | undefined;
    this.#reporter = {
      onTestCaseResult(test) {
        const { state, errors } = test.result();
        if (state !== 'failed') return;
        failure ??= {
          reason: basename(test.module.moduleId, '.js'),
          test: tests.find(({ id }) => id === test.id),
          needsConfirming: errors.some(({ message }) => TIMEOUT.test(message)),
        };
      },
    };
    const unwatch = watchWorker(tests, (reason, test) => {
      failure ??= { reason, test, needsConfirming: true };
      killWorker();
    });
    process.env['QUORATE_MUTANT'] = mutant;
    const specifications = this.#specify(tests);
    const { unhandledErrors } = await this.#vitest.runTestSpecifications(specifications);
    unwatch();

    if (failure !== undefined) return failure;
    const modules = this.#vitest.state.getTestModules(specifications.map((each) => each.moduleId));
    if (unhandledErrors.length === 0 && modules.every((module) => module.ok())) return undefined;
    return { reason: 'an error outside a test', needsConfirming: true };
  }

  #specify(tests: readonly KnownTest[]): TestSpecification[] {
    return [...new Set(tests.map((test) => test.file))].map((file) => {
      const testIds = tests.filter((test) => test.file === file).map((test) => test.id);
      return this.#vitest.getRootProject().createSpecification(resolve(file), { testIds });
    });
  }
}
