import { readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { anonBytesOf, cpuSecondsOf } from './kernel-counts.js';

const SAMPLE_MS = 200;
/** Three servers that have nothing to do still send heartbeats. */
export const QUIET_CORES = 0.15;
/** One quiet sample may be a compaction that waits for the disk. */
const QUIET_SAMPLES = 2;
const QUIET_WITHIN_MS = 300_000;

/** Seconds of CPU that some processes have used so far. */
export async function cpuOf(pids: readonly number[]): Promise<number> {
  // A process that has just ended can no longer be read.
  return sum(await Promise.all(pids.map((pid) => cpuSecondsOf(pid).catch(() => 0))));
}

/**
 * Waits until some servers have ended their background work, such as compaction. Resolves with the
 * seconds of CPU that it took.
 */
export async function untilQuiet(pids: readonly number[]): Promise<number> {
  const untilMs = performance.now() + QUIET_WITHIN_MS;
  let [backlog, quiet, before] = [0, 0, await cpuOf(pids)];
  while (quiet < QUIET_SAMPLES) {
    if (performance.now() > untilMs) throw new Error('the servers are still busy after 5 minutes');
    await sleep(SAMPLE_MS);
    const used = (await cpuOf(pids)) - before;
    before += used;
    quiet = used > (QUIET_CORES * SAMPLE_MS) / 1_000 ? 0 : quiet + 1;
    if (quiet === 0) backlog += used;
  }
  return backlog;
}

/** The most anonymous memory that any of some processes has, until it is stopped. */
export class PeakMemory {
  bytes = 0;
  readonly #sampling: NodeJS.Timeout;

  constructor(private readonly pids: readonly number[]) {
    void this.#sample();
    this.#sampling = setInterval(() => void this.#sample(), SAMPLE_MS);
  }

  stop(): void {
    clearInterval(this.#sampling);
  }

  async #sample(): Promise<void> {
    const sizes = await Promise.all(this.pids.map((pid) => anonBytesOf(pid).catch(() => 0)));
    this.bytes = Math.max(this.bytes, ...sizes);
  }
}

export function bytesIn(folder: string): number {
  const names = readdirSync(folder, { recursive: true, encoding: 'utf8' });
  // Compaction may remove a file meanwhile.
  return sum(
    names.map((name) => statSync(join(folder, name), { throwIfNoEntry: false })?.size ?? 0),
  );
}

export function sum(numbers: readonly number[]): number {
  return numbers.reduce((total, each) => total + each, 0);
}
