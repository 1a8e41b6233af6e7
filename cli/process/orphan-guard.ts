// Makes sure that the child commands of `kvctl lock`, `elect` and `watch --exec` do not outlive
// kvctl.

import { spawn } from 'node:child_process';
import type { Socket } from 'node:net';

/**
 * The watchdog script. It reads lines until its input closes, which happens when kvctl exits for
 * any reason, and then acts on the last line only. That line holds the grace period in tenths of a
 * second, followed by the ids of the processes to terminate. For example, `50 -1234` sends SIGTERM
 * to process group 1234, and SIGKILL after at most 5 s. SIGCONT lets a stopped process handle
 * SIGTERM.
 */
const WATCHDOG_SCRIPT = `
while read -r line; do set -- $line; done
[ $# -gt 1 ] || exit
tenths=$1; shift
kill -TERM "$@"; kill -CONT "$@"
for id; do
  while [ $tenths -gt 0 ] && kill -0 $id; do sleep 0.1; tenths=$((tenths - 1)); done
  kill -KILL $id
done`;

/**
 * kvctl cannot terminate its child commands if it is killed or crashes. This class therefore starts
 * a watchdog shell in a separate session, which waits for kvctl to exit and terminates any commands
 * that are still running. Without /bin/sh, it does nothing.
 */
export class OrphanGuard {
  readonly #ids = new Set<number>();
  readonly #watchdogStdin: Socket | undefined;

  /** Create the guard before the first command starts, so that `add` takes effect at once. */
  constructor(private readonly graceMs: number) {
    const shell = spawn('/bin/sh', ['-c', WATCHDOG_SCRIPT, 'kvctl-guard'], {
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: true,
    });
    // The watchdog is optional and must not keep kvctl alive, so ignore its errors and unref it.
    shell.on('error', () => {}).unref();
    this.#watchdogStdin = (shell.stdin as Socket | undefined)?.on('error', () => {}).unref();
  }

  /** Registers a process to terminate. As in kill(2), a negative id denotes a process group. */
  add(id: number): void {
    this.#ids.add(id);
    this.#sendIds();
  }

  /** Unregisters a process. Call this once it has exited, because the system may reuse its id. */
  delete(id: number): void {
    if (this.#ids.delete(id)) this.#sendIds();
  }

  #sendIds(): void {
    this.#watchdogStdin?.write(`${[Math.ceil(this.graceMs / 100), ...this.#ids].join(' ')}\n`);
  }
}
