// Watches the process that runs the tests. It goes by CPU time, because elapsed time would blame a
// busy machine on the mutant.
import { readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import type { KnownTest } from './coverage.js';

const STATE_FILE = 'worker.json';
/** A test loops if it uses this many times its usual CPU time, plus the time to compile its code. */
const SLOWDOWN = 5;
const WARM_UP_MS = 5_000;
/**
 * A test is stuck if its process is asleep for this many polls in a row. One that waits for a core is
 * not asleep. Timers still use a little CPU between two polls.
 */
const IDLE_POLLS = 10;
const IDLE_CPU_MS = 50;
const POLL_MS = 500;

interface WorkerState {
  readonly pid: number;
  readonly testId: string;
  readonly cpuMsAtStart: number;
}

/** Called in the worker. It writes a file, because a worker that loops sends no messages. */
export function announceTest(testId: string): void {
  const { user, system } = process.cpuUsage();
  const state: WorkerState = { pid: process.pid, testId, cpuMsAtStart: (user + system) / 1000 };
  writeFileSync(`${STATE_FILE}.new`, JSON.stringify(state));
  renameSync(`${STATE_FILE}.new`, STATE_FILE);
}

/** Calls `onHang` if the next worker hangs in one of the tests. Returns a function to stop watching. */
export function watchWorker(
  tests: readonly KnownTest[],
  onHang: (reason: string, test: KnownTest | undefined) => void,
): () => void {
  rmSync(STATE_FILE, { force: true });
  let lastCpuMs = 0;
  let idlePolls = 0;
  const timer = setInterval(() => {
    const worker = inspectWorker();
    if (worker === undefined) return;
    const test = tests.find(({ id }) => id === worker.testId);
    idlePolls = worker.isAsleep && worker.cpuMs - lastCpuMs <= IDLE_CPU_MS ? idlePolls + 1 : 0;
    lastCpuMs = worker.cpuMs;
    if (worker.cpuMs - worker.cpuMsAtStart > WARM_UP_MS + SLOWDOWN * (test?.cpuMs ?? 0))
      onHang('it loops', test);
    else if (idlePolls >= IDLE_POLLS) onHang('it waits forever', test);
  }, POLL_MS);
  return () => clearInterval(timer);
}

export function killWorker(): void {
  const worker = inspectWorker();
  try {
    if (worker !== undefined) process.kill(worker.pid, 'SIGKILL');
  } catch {
    // The worker has just ended by itself.
  }
}

/** Returns undefined before the worker starts and after it ends. Linux counts in ticks of 10 ms. */
function inspectWorker(): (WorkerState & { cpuMs: number; isAsleep: boolean }) | undefined {
  try {
    const state = JSON.parse(readFileSync(STATE_FILE, 'utf8')) as WorkerState;
    const fields = readFileSync(`/proc/${state.pid}/stat`, 'utf8').split(') ').at(-1)!.split(' ');
    const cpuMs = 10 * (Number(fields[11]) + Number(fields[12]));
    return { ...state, cpuMs, isAsleep: fields[0] === 'S' };
  } catch {
    return undefined;
  }
}
