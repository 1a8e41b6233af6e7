// Counts what one operation of a row costs, in a process that does the same work in every run.

import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { built, ROOT } from '../../support/paths.js';
import { sum } from '../speed/measured.js';
import type { Processes } from '../speed/processes.js';
import { instructionsByFunction } from './functions.js';
import { COST_ROWS, type Size } from './rows.js';

export interface Replay {
  readonly checkout: string;
  /** The name of the row. */
  readonly name: string;
  readonly seed: number;
}

/** Per operation, for three nodes and the SDK. */
export type Counts = Readonly<Record<'syncs' | 'jobs' | 'writes' | 'heapBytes', number>>;

export interface Cost extends Counts {
  readonly instructions: number;
  readonly byFunction: ReadonlyMap<string, number>;
}

const CALLGRIND_FLAGS = [
  '--quiet',
  '--tool=callgrind',
  '--vgdb=no',
  '--instr-atstart=no',
  // V8's compiler is left out, because its work ends once a process is warm.
  '--toggle-collect=v8::internal::Compiler::CompileOptimized*',
  '--collect-atstart=yes',
  // The format that functions.ts reads.
  '--callgrind-out-file=callgrind',
  '--dump-instr=yes',
  '--dump-line=no',
  '--compress-pos=no',
];
const V8_FLAGS = [
  '--predictable',
  '--hash-seed=1',
  '--min-semi-space-size=16',
  '--max-semi-space-size=16',
  '--no-allocation-site-pretenuring',
  // No full collections. A run would have so few that one more could add a tenth.
  '--initial-old-space-size=8192',
  '--max-old-space-size=16384',
  '--external-memory-accounted-in-global-limit',
  '--no-memory-reducer',
  // Code reaches its final tier within the warm-up.
  '--no-maglev',
  '--invocation-count-for-turbofan=500',
  // V8 writes the addresses of its generated code to perf-PID.map.
  '--perf-basic-prof',
  '--perf-basic-prof-path=.',
];

/** Builds replay.c in this folder, and returns the library. Throws if a program is missing. */
export function buildReplayLibrary(folder: string): string {
  const library = join(folder, 'replay.so');
  try {
    execFileSync('valgrind', ['--version']);
    execFileSync('cc', [
      '-O2',
      '-shared',
      '-fPIC',
      '-o',
      library,
      join(ROOT, 'test/bench/cost/replay.c'),
    ]);
  } catch (cause) {
    throw new Error(
      'Counting needs Linux, a C compiler and valgrind: sudo apt-get install gcc libc6-dev valgrind',
      { cause },
    );
  }
  return library;
}

export async function replay(processes: Processes, library: string, run: Replay): Promise<Cost> {
  const folder = mkdtempSync(join(processes.folder, 'replay-'));
  const node = [process.execPath, ...V8_FLAGS, `--random-seed=${run.seed}`];
  const args = [
    ...CALLGRIND_FLAGS,
    ...node,
    built('test/bench/cost/replayed.js'),
    JSON.stringify(run),
  ];
  // The pool has the size that `kvctl serve` chooses, because reads are limited by it.
  const env = {
    PATH: process.env['PATH'],
    LD_PRELOAD: library,
    UV_THREADPOOL_SIZE: '32',
    UV_USE_IO_URING: '0',
  };
  const launched = processes.launch(run.name, 'valgrind', args, {
    cwd: folder,
    env,
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  const [output, code] = await Promise.all([
    text(launched.child.stdout as Readable),
    processes.ended(launched),
  ]);
  if (code !== 0) throw new Error(`The replay of ${run.name} in ${run.checkout} has failed.`);
  const read = (file: string): string => readFileSync(join(folder, file), 'latin1');
  const { measured } = COST_ROWS[run.name] as Size;
  const byFunction = instructionsByFunction(
    read('callgrind.2'),
    read(`perf-${launched.pid}.map`),
    measured,
  );
  rmSync(folder, { recursive: true });
  return {
    ...(JSON.parse(output) as Counts),
    instructions: sum([...byFunction.values()]),
    byFunction,
  };
}
