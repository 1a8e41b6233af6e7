import { spawn, type ChildProcessWithoutNullStreams } from 'node:child_process';
import { eventually } from '../../support/eventually.js';

/** A process that ends with this one at the latest. */
export class Program {
  stdout = '';
  stderr = '';
  /** Its exit code, or null if a signal ended it. */
  readonly ended: Promise<number | null>;
  readonly #child: ChildProcessWithoutNullStreams;

  constructor(
    readonly command: readonly string[],
    env: NodeJS.ProcessEnv = {},
  ) {
    const child = spawn('setpriv', ['--pdeathsig=KILL', ...command], {
      env: { PATH: `${process.env['PATH']}:/usr/sbin:/sbin`, ...env },
    });
    child.stdout.setEncoding('utf8').on('data', (text: string) => (this.stdout += text));
    child.stderr.setEncoding('utf8').on('data', (text: string) => (this.stderr += text));
    // The exit code tells of a program that has ended before it read its input.
    child.stdin.on('error', () => {});
    this.ended = new Promise((resolve, reject) => {
      child.once('close', resolve).once('error', reject);
    });
    this.#child = child;
  }

  get pid(): number {
    return this.#child.pid as number;
  }

  get isRunning(): boolean {
    return this.#child.exitCode === null && this.#child.signalCode === null;
  }

  get output(): string {
    return this.stdout + this.stderr;
  }

  write(text: string): void {
    this.#child.stdin.write(text);
  }

  /** Waits until it has written `text`. Throws if it ends first. */
  async says(text: string, withinMs?: number): Promise<this> {
    let isOver = false;
    void this.ended.then(() => (isOver = true));
    await eventually(
      `${this.command.join(' ')} says "${text}"`,
      () => isOver || this.output.includes(text),
      withinMs,
    );
    if (!this.output.includes(text)) throw this.#failure();
    return this;
  }

  /** Gives it `input`, and returns what it writes to stdout. Throws unless it exits with 0. */
  async result(input = ''): Promise<string> {
    this.#child.stdin.end(input);
    if ((await this.ended) !== 0) throw this.#failure();
    return this.stdout;
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal);
  }

  stop(signal: NodeJS.Signals = 'SIGKILL'): Promise<number | null> {
    this.signal(signal);
    return this.ended;
  }

  #failure(): Error {
    const end = this.#child.exitCode ?? this.#child.signalCode;
    return new Error(`${this.command.join(' ')} ended with ${end}:\n${this.output}`);
  }
}
