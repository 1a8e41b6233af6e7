import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { ROOT } from '../../support/paths.js';

const SOURCE = join(ROOT, 'test/bench/speed/slow-syncs.c');

/** Builds slow-syncs.c in `folder`. Returns a shell script that runs its arguments through it. */
export function slowSyncsScript(folder: string, delayMs: number): string {
  const program = join(folder, 'slow-syncs');
  try {
    execFileSync('cc', ['-O1', '-pthread', '-o', program, SOURCE]);
  } catch (cause) {
    throw new Error('The rows with slow syncs need Linux 5.19 and a C compiler, `cc`.', { cause });
  }
  return `exec '${program.replaceAll("'", String.raw`'\''`)}' ${delayMs * 1_000} "$@"`;
}
