import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { hashOf, type Mutant } from './mutants.js';

/** A test that passes without a mutant. */
export interface KnownTest {
  readonly file: string;
  readonly id: string;
  readonly cpuMs: number;
  readonly reached: readonly string[];
}

interface FileCoverage {
  readonly hash: string;
  /** The mutants that were planted when the file ran. Nothing is known about others. */
  readonly planted: readonly string[];
  readonly tests: readonly KnownTest[];
}

/**
 * Records which tests reach which mutants. Learning that takes minutes, so it can be saved, and a
 * later run repeats only the test files that changed. Delete the saved file after changing other code.
 */
export class Coverage {
  readonly #files: Record<string, FileCoverage> = {};

  constructor(private readonly path: string) {
    if (existsSync(path)) Object.assign(this.#files, JSON.parse(readFileSync(path, 'utf8')));
  }

  knows(file: string, mutant: string): boolean {
    const known = this.#files[file];
    return known?.hash === hashOf(readFileSync(file, 'utf8')) && known.planted.includes(mutant);
  }

  record(file: string, planted: readonly string[], tests: readonly KnownTest[]): void {
    this.#files[file] = { hash: hashOf(readFileSync(file, 'utf8')), planted, tests };
    writeFileSync(this.path, JSON.stringify(this.#files));
  }

  /** Lists the tests in these files that reach the mutant, cheapest first. */
  findTests(files: readonly string[], mutant: Mutant): KnownTest[] {
    return files
      .flatMap((file) => this.#files[file]?.tests ?? [])
      .filter((test) => mutant.isInConstant || test.reached.includes(mutant.name))
      .sort((a, b) => a.cpuMs - b.cpuMs);
  }
}
