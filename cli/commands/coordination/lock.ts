import { withKv } from '../../options/connection.js';
import type { KvCommand } from '../../options/kv-command.js';
import { acquireAndRun, runWhileHeld } from '../../process/run-while.js';
import { type LeaseFlags, defaultHolderName, createLeaseCommand } from './lease-command.js';

/**
 * `kvctl lock` acquires a distributed lock, runs a child process while it holds the lock's lease,
 * and exits with the child's exit code.
 */
export function lockCommand(): KvCommand {
  return createLeaseCommand(
    'lock',
    'run a command while holding a lock',
    'holder name shown to waiting processes',
  )
    .argument('<name>', 'lock name; the lock is stored in the key lock/NAME')
    .argument('<command...>', 'the command and its arguments')
    .details(
      `
Acquires the lock, runs the command, and releases the lock after the command and all its child
processes have exited. The lease is renewed automatically. If kvctl or its machine dies, the lock
becomes available after --ttl. Put kvctl options before the command.

Returns the command's exit code, or:
  6         the lock was not acquired within --wait
  9         the lock was lost because the cluster was unreachable for too long
  126, 127  the command could not be started
  128 + N   the command was killed by signal N

Ctrl-C, Ctrl-Z and other signals are forwarded to the command and its children. If kvctl receives
SIGTERM, is killed or loses the lock, they get SIGTERM, followed by SIGKILL after --grace.
Processes that the command leaves behind are stopped in the same way.

A lock alone cannot prevent a late write from a command that was paused or disconnected while the
lock changed hands. To guard against this, use the fencing token in QUORATE_TOKEN. Each holder's
token sorts after all earlier ones, so the system that you write to can reject any token lower than
the highest it has seen.

Examples:
  kvctl lock nightly ./backup.sh /data
  kvctl lock nightly --wait 0 -- ./backup.sh
  kvctl lock deploy --ttl 30s --wait 1m -- make deploy`,
    )
    .run(async (settings, name: string, commandLine: string[], options: LeaseFlags) => {
      process.exitCode = await withKv(settings, (kv) => {
        const { as = defaultHolderName(), ttl: ttlMs, wait: waitMs, grace } = options;
        // `acquireAndRun` waits for the first callback to get the lock, and then runs the second,
        // which returns the exit code. `what` and `key` serve to tell the user who holds the lock
        // during a long wait.
        return acquireAndRun(
          kv,
          { what: `lock ${name}`, key: `lock/${name}` },
          (signal) => kv.lock(name, { as, signal, ttlMs, waitMs }),
          (lease) =>
            runWhileHeld(
              lease,
              commandLine,
              { QUORATE_LOCK: name, QUORATE_TOKEN: lease.token },
              grace,
            ),
        );
      });
    });
}
