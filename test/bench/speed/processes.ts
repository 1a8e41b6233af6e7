import { spawn, type ChildProcess, type SpawnOptions } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { join } from 'node:path';

/** How much of the end of a process's standard error is kept. */
const STDERR_TAIL_CHARACTERS = 2_000;
const END_WITHIN_MS = 15_000;

type EndSignal = SpawnOptions['killSignal'];

/** A process of the benchmark. */
export interface Launched {
  readonly child: ChildProcess;
  readonly pid: number;
}

/**
 * The benchmark's processes and their folder. When this process ends, except by SIGKILL, it ends
 * each of them by its id and removes the folder.
 */
export class Processes {
  readonly folder: string;
  /** Rejects if a process ends unexpectedly, because later measurements would be wrong. */
  readonly broken: Promise<never>;
  /** Each process, with the signal that ends it when this process exits. */
  readonly #running = new Map<ChildProcess, EndSignal>();
  readonly #expected = new WeakSet<ChildProcess>();
  #break!: (error: Error) => void;

  constructor(parentFolder: string) {
    mkdirSync(parentFolder, { recursive: true });
    this.folder = mkdtempSync(join(parentFolder, 'quorate-speed-'));
    this.broken = new Promise((_, reject) => {
      this.#break = reject;
    });
    // Avoids an unhandled rejection while no caller waits for it.
    this.broken.catch(() => {});
    process.on('exit', () => this.#end());
  }

  /** The ids of the running processes. */
  get pids(): readonly number[] {
    return [...this.#running.keys()].flatMap(({ pid }) => pid ?? []);
  }

  launch(name: string, command: string, args: readonly string[], options: SpawnOptions): Launched {
    return this.adopt(name, spawn(command, args, options), options.killSignal);
  }

  /** Takes charge of a process that has just been started. */
  adopt(name: string, child: ChildProcess, endSignal: EndSignal = 'SIGKILL'): Launched {
    let stderrTail = '';
    child.stderr?.setEncoding('utf8').on('data', (text: string) => {
      stderrTail = (stderrTail + text).slice(-STDERR_TAIL_CHARACTERS);
    });
    child.once('error', (error) => this.#break(error));
    if (child.pid === undefined) throw new Error(`${name} cannot be started`);
    this.#running.set(child, endSignal);
    child.once('exit', (code, signal) => {
      this.#running.delete(child);
      if (this.#expected.has(child)) return;
      this.#break(new Error(`${name} has ended (${signal ?? code}): ${stderrTail}`));
    });
    return { child, pid: child.pid };
  }

  /** Waits for a process that is expected to end by itself, and returns its exit code. */
  async ended({ child }: Launched): Promise<number | null> {
    this.#expected.add(child);
    if (child.exitCode === null && child.signalCode === null) await once(child, 'exit');
    return child.exitCode;
  }

  async stop(launched: Launched, signal: NodeJS.Signals): Promise<void> {
    this.#expected.add(launched.child);
    launched.child.kill(signal);
    const killing = setTimeout(() => launched.child.kill('SIGKILL'), END_WITHIN_MS);
    await this.ended(launched);
    clearTimeout(killing);
  }

  #end(): void {
    for (const [child, signal] of this.#running) child.kill(signal);
    // A process that is being killed may write a last file into a folder that is being emptied.
    // If it removes one instead, `rmSync` may return early without an error.
    while (existsSync(this.folder))
      rmSync(this.folder, { recursive: true, force: true, maxRetries: 20, retryDelay: 50 });
  }
}

/** Rejects when a signal asks this process to end. */
export function interrupted(): Promise<never> {
  return new Promise((_, reject) => {
    for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) {
      process.on(signal, () => reject(new Error(`stopped by ${signal}`)));
    }
  });
}
