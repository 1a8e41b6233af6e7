import { spawn } from 'node:child_process';
import type { Socket } from 'node:net';

/**
 * Only the last line of the script's input counts. It has the tenths of a second between SIGTERM
 * and SIGKILL, and then the processes to end. The input ends when kvctl does, for whatever reason.
 */
const SCRIPT = `
while read -r line; do set -- $line; done
[ $# -gt 1 ] || exit
tenths=$1; shift
kill -TERM "$@"; kill -CONT "$@"
for id; do
  while [ $tenths -gt 0 ] && kill -0 $id; do sleep 0.1; tenths=$((tenths - 1)); done
  kill -KILL $id
done`;

/**
 * kvctl cannot end its commands when it is killed or crashes. So a shell in a session of its own
 * waits for the end of kvctl, and ends those that still run. Without /bin/sh it does nothing.
 */
export class OrphanGuard {
  readonly #ids = new Set<number>();
  readonly #input: Socket | undefined;

  /** Create the guard before the first command starts, so that `add` takes effect at once. */
  constructor(private readonly graceMs: number) {
    const shell = spawn('/bin/sh', ['-c', SCRIPT, 'kvctl-guard'], {
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: true,
    });
    shell.on('error', () => {}).unref();
    this.#input = (shell.stdin as Socket | undefined)?.on('error', () => {}).unref();
  }

  /** As for kill(2), a negative id is that of a process group. */
  add(id: number): void {
    this.#ids.add(id);
    this.#tell();
  }

  /** Call this when the process has ended, because the system gives out its id again. */
  delete(id: number): void {
    if (this.#ids.delete(id)) this.#tell();
  }

  #tell(): void {
    this.#input?.write(`${[Math.ceil(this.graceMs / 100), ...this.#ids].join(' ')}\n`);
  }
}
