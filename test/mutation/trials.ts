// Runs the tests that reach a mutant, with one vitest for all mutants and a new worker for each.
import { readFileSync, rmSync } from 'node:fs';
import { basename } from 'node:path';
import {
  BaseSequencer,
  createVitest,
  type TestCase,
  type TestSpecification,
  type Vitest,
} from 'vitest/node';

/** The folders whose tests judge. Simulated seeds and real processes would take too long. */
const TESTS = 'dist/test/{core,coordinator,replica,maintenance,client,transactions}/*.test.js';

/** About what it costs to load a test file. */
const FILE_MS = 150;

/**
 * A mutant hangs if its worker uses this many times the usual CPU time, or none for `IDLE_SECONDS`.
 * Elapsed time would blame a busy machine on the mutant.
 */
const SLOWDOWN = 5;
const START_MS = 2_000;
const IDLE_SECONDS = 8;

interface Result {
  readonly verdict: 'killed' | 'hangs' | 'survived';
  readonly reason: string;
}

interface KnownTest {
  readonly file: string;
  readonly id: string;
  readonly cpuMs: number;
  readonly reached: ReadonlySet<string>;
}

class GivenOrder extends BaseSequencer {
  override sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    return Promise.resolve(files);
  }
}

export class Trials {
  #vitest!: Vitest;
  /** The tests that pass without a mutant, cheapest first. */
  readonly #tests: KnownTest[] = [];
  #onResult = (test: TestCase): void => this.#learn(test);

  /** Runs all tests once, without a mutant, to learn what each reaches. */
  static async start(): Promise<Trials> {
    // Vitest may still write to a worker that was ended.
    process.on('uncaughtException', (error: NodeJS.ErrnoException) => {
      if (error.code !== 'EPIPE' && error.code !== 'ERR_IPC_CHANNEL_CLOSED') throw error;
    });
    const trials = new Trials();
    trials.#vitest = await createVitest('test', {
      config: false,
      watch: false,
      include: [TESTS],
      exclude: ['**/*.slow.test.js'],
      setupFiles: ['dist/test/setup.js', 'dist/test/mutation/setup.js'],
      server: { deps: { external: [/\/dist\/.*(?<!\.test)\.js$/] } },
      execArgv: ['--max-semi-space-size=64'],
      testTimeout: 0,
      isolate: false,
      maxWorkers: 1,
      sequence: { sequencer: GivenOrder },
      reporters: [{ onTestCaseResult: (test) => trials.#onResult(test) }],
    });
    const { unhandledErrors } = await trials.#vitest.start();
    if (unhandledErrors.length > 0) throw new Error('tests fail', { cause: unhandledErrors });
    trials.#tests.sort((a, b) => a.cpuMs - b.cpuMs);
    return trials;
  }

  /** Runs the cheapest tests that reach the mutant, for `budgetMs` of CPU time or until one fails. */
  async run(mutant: string, budgetMs: number): Promise<Result> {
    const reaching = this.#tests.filter((test) => test.reached.has(mutant));
    if (reaching.length === 0) return { verdict: 'survived', reason: 'no test reaches it' };
    const tests: KnownTest[] = [];
    let cpuMs = 0;
    for (const test of reaching) {
      if (cpuMs >= budgetMs) break;
      cpuMs += test.cpuMs + (tests.some(({ file }) => file === test.file) ? 0 : FILE_MS);
      tests.push(test);
    }

    let result: Result | undefined;
    const end = (verdict: Result['verdict'], reason: string) => {
      if (result !== undefined) return;
      result = { verdict, reason };
      endWorker();
    };
    this.#onResult = (test) => {
      if (test.result().state === 'failed') end('killed', basename(test.module.moduleId, '.js'));
    };
    const used: number[] = [];
    const timer = setInterval(() => {
      const usedMs = cpuMsOfWorker();
      if (usedMs === undefined) return;
      used.push(usedMs);
      if (usedMs > SLOWDOWN * (START_MS + cpuMs)) end('hangs', 'it loops');
      else if (usedMs === used.at(-1 - IDLE_SECONDS)) end('hangs', 'it waits for good');
    }, 1_000);
    process.env['QUORATE_MUTANT'] = mutant;
    rmSync('worker.pid', { force: true });
    const specifications = this.#specify(tests);
    const { unhandledErrors } = await this.#vitest.runTestSpecifications(specifications);
    clearInterval(timer);

    if (result !== undefined) return result;
    const modules = this.#vitest.state.getTestModules(specifications.map((each) => each.moduleId));
    if (unhandledErrors.length > 0 || modules.some((module) => !module.ok())) {
      return { verdict: 'killed', reason: 'an error outside a test' };
    }
    return { verdict: 'survived', reason: `${tests.length} of ${reaching.length} tests ran` };
  }

  close(): Promise<void> {
    process.exitCode = 0;
    return this.#vitest.close();
  }

  #learn(test: TestCase): void {
    const { state } = test.result();
    if (state === 'failed') console.error(`Left out, since it fails anyway: ${test.fullName}`);
    if (state !== 'passed') return;
    const { cpuMs = 0, reached } = test.meta();
    this.#tests.push({ file: test.module.moduleId, id: test.id, cpuMs, reached: new Set(reached) });
  }

  #specify(tests: readonly KnownTest[]): TestSpecification[] {
    return [...new Set(tests.map((test) => test.file))].map((file) => {
      const testIds = tests.filter((test) => test.file === file).map((test) => test.id);
      return this.#vitest.getRootProject().createSpecification(file, { testIds });
    });
  }
}

const pidOfWorker = () => Number(readFileSync('worker.pid', 'utf8')) || Number.NaN;

/** Undefined before the worker has started, and after its end. Linux counts in ticks of 10 ms. */
function cpuMsOfWorker(): number | undefined {
  try {
    const fields = readFileSync(`/proc/${pidOfWorker()}/stat`, 'utf8').split(') ')[1]!.split(' ');
    return 10 * (Number(fields[11]) + Number(fields[12]));
  } catch {
    return undefined;
  }
}

function endWorker(): void {
  try {
    process.kill(pidOfWorker(), 'SIGKILL');
  } catch {
    // The worker has just ended by itself.
  }
}
