import { once } from 'node:events';
import { hostname } from 'node:os';
import type { Kv, Leader } from '../../src/index.js';
import { withKv } from '../connection.js';
import { CommandFailure, EXIT, usageError } from '../failure.js';
import { KvCommand } from '../kv-command.js';
import { parseDurationMs } from '../output/durations.js';
import { printFields, type OutputFormat } from '../output/output.js';
import { interruption } from '../process/interruption.js';
import { onceHeld, release, runWhile, type HeldLease } from '../process/run-while.js';
import { durationArgument, durationBetween, graceOption } from '../settings.js';

interface LeaseFlags {
  readonly as?: string;
  readonly ttl?: number;
  readonly wait?: number;
  readonly grace: number;
  readonly observe?: true;
}

const thisProcess = (): string => `${hostname()}:${process.pid}`;

function leaseCommand(name: string, description: string, holder: string): KvCommand {
  return new KvCommand(name, description)
    .option('--as <text>', `${holder} (default: HOST:PID)`)
    .option(
      '--ttl <duration>',
      'how long others wait after the holder has died, 100ms to 24h (default: 10s)',
      durationBetween(100, 86_400_000, 'a duration of 100ms to 24h with its unit: 30s, 5m'),
    )
    .option(
      '--wait <duration>',
      'give up waiting after this long; 0: do not wait (default: never)',
      (text) => (parseDurationMs(text) === 0 || text === '0' ? 0 : durationArgument(text)),
    )
    .addOption(graceOption());
}

export function lockCommand(): KvCommand {
  return leaseCommand(
    'lock',
    'run a command while holding a lock',
    'name that waiting processes see for this holder',
  )
    .argument('<name>', 'name of the lock; its key is lock/NAME')
    .argument('<command...>', 'the command and its arguments')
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

export function electCommand(): KvCommand {
  return leaseCommand(
    'elect',
    'run for leader, or watch who leads',
    'name that others see for this candidate',
  )
    .argument('<name>', 'name of the election; its key is election/NAME')
    .argument('[command...]', 'what to run while leading; without it: lead until SIGINT or SIGTERM')
    .option('--observe', 'only print the current leader, and each new one')
    .details(
      `
Waits until this candidate is the leader. Then it runs the command, or prints the leader and waits
for SIGINT or SIGTERM. At the end it resigns, and the next candidate leads at once. If it dies, the
next one leads after --ttl.

A command is run and ended as by kvctl lock, and finds the fencing token of its term in
QUORATE_TOKEN.

Exit codes: that of the command; without a command 0 after SIGINT or SIGTERM; 6 if it did not lead
within --wait; 9 if the leadership was lost.

Examples:
  kvctl elect scheduler --as "$(hostname)" ./scheduler
  kvctl elect scheduler --observe -o jsonl`,
    )
    .run(async (settings, name: string, words: string[], options: LeaseFlags) => {
      const format = settings.output ?? 'table';
      if (options.observe === true) {
        if (words.length > 0) throw usageError('--observe: does not go with a command');
        return withKv(settings, (kv) => observe(kv, name, format));
      }
      process.exitCode = await withKv(settings, async (kv) => {
        const { as: value = thisProcess(), ttl: ttlMs, wait: waitMs } = options;
        return onceHeld(
          kv,
          { what: `leadership of ${name}`, key: `election/${name}` },
          (signal) => kv.election(name, { ttlMs }).campaign(value, { signal, waitMs }),
          async (held, stopped) => {
            const { token } = held;
            const environment = { QUORATE_ELECTION: name, QUORATE_TOKEN: token };
            if (words.length > 0) return runWhile(held, words, environment, options.grace);
            await printLeader(format, { value, token });
            return lead(held, stopped);
          },
        );
      });
    });
}

/** Holds the leadership until it is lost, or `stopped` fires. */
async function lead(held: HeldLease, stopped: AbortSignal): Promise<number> {
  if (!stopped.aborted && !held.signal.aborted)
    await Promise.race([once(stopped, 'abort'), once(held.signal, 'abort')]);
  if (held.signal.aborted)
    throw new CommandFailure(EXIT.lost, 'LOST', (held.signal.reason as Error).message);
  return (await release(held)) ? EXIT.ok : EXIT.lost;
}

/** Prints the current leader and each new one, until SIGINT or SIGTERM arrives. */
async function observe(kv: Kv<Uint8Array>, name: string, format: OutputFormat): Promise<void> {
  using stopped = interruption();
  for await (const leader of kv.election(name).observe({ signal: stopped.signal }))
    await printLeader(format === 'json' ? 'jsonl' : format, leader);
}

function printLeader(format: OutputFormat, leader: Leader | undefined): Promise<void> {
  if (leader === undefined)
    return printFields(format, [['leader', format === 'table' ? 'nobody' : '']], { leader: null });
  const view = { leader: leader.value, token: leader.token };
  return printFields(format, Object.entries(view), view);
}
