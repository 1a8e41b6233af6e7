import { withKv } from '../connection.js';
import { onceHeld, runWhile } from '../process/run-while.js';
import { leaseAsOption, thisProcess, withLeaseOptions, type LeaseFlags } from '../settings.js';
import { KvCommand } from '../kv-command.js';

export function lockCommand(): KvCommand {
  const command = new KvCommand('lock', 'run a command while holding a lock')
    .argument('<name>', 'name of the lock; its key is lock/NAME')
    .argument('<command...>', 'the command and its arguments')
    .addOption(leaseAsOption('name that waiting processes see for this holder'));
  return withLeaseOptions(command)
    .details(
      `
Waits for the lock, runs the command, and releases the lock once the command and all processes that
it started have ended. The lock is renewed while the command runs. If kvctl or its machine dies,
others get the lock after --ttl. Options of kvctl go before the command.

Exit codes: that of the command; 128 plus the number of the signal that killed it; 126 or 127 if it
could not be started; 6 if --wait was over before the lock was free; 9 if the lock was lost, because
the cluster could not be reached for too long.

Ctrl-C, Ctrl-Z and signals reach the command and all processes that it started. They are ended with
SIGTERM, and after --grace with SIGKILL, if kvctl gets SIGTERM, is killed, or loses the lock.
Processes that the command leaves behind are ended in the same way.

A lock alone cannot stop a late write: the command may have been paused or cut off while
another holder got the lock. So the command gets a fencing token in QUORATE_TOKEN. Each
holder's token sorts after those of earlier holders. Have the system that the command writes to
refuse every token that is lower than the highest it has seen.

Examples:
  kvctl lock nightly ./backup.sh /data
  kvctl lock nightly --wait 0 -- ./backup.sh
  kvctl lock deploy --ttl 30s --wait 1m -- make deploy`,
    )
    .run(async (settings, name: string, words: string[], options: LeaseFlags) => {
      process.exitCode = await withKv(settings, (kv) => {
        const { as = thisProcess(), ttl: ttlMs, wait: waitMs, grace } = options;
        return onceHeld(
          kv,
          { what: `lock ${name}`, key: `lock/${name}` },
          (signal) => kv.lock(name, { as, signal, ttlMs, waitMs }),
          (held) => runWhile(held, words, { QUORATE_LOCK: name, QUORATE_TOKEN: held.token }, grace),
        );
      });
    });
}
