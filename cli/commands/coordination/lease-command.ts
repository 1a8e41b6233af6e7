import { once } from 'node:events';
import { hostname } from 'node:os';
import type { Kv, Leader } from '../../../src/index.js';
import { withKv } from '../../options/connection.js';
import { CommandFailure, EXIT, usageError } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import { printFields, type OutputFormat } from '../../output/output.js';
import { interruption } from '../../process/interruption.js';
import { onceHeld, release, runWhile, type HeldLease } from '../../process/run-while.js';
import { waitArgument, durationBetween, graceOption } from '../../options/settings.js';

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
      'lease duration: how long others wait if the holder dies, 100ms to 24h (default: 10s)',
      durationBetween(100, 86_400_000, 'a duration of 100ms to 24h with its unit: 30s, 5m'),
    )
    .option(
      '--wait <duration>',
      'maximum time to wait, or 0 to fail immediately (default: no limit)',
      waitArgument,
    )
    .addOption(graceOption());
}

export function lockCommand(): KvCommand {
  return leaseCommand(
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
    'take part in a leader election, or observe one',
    'candidate name shown to others',
  )
    .argument('<name>', 'election name; the election is stored in the key election/NAME')
    .argument(
      '[command...]',
      'command to run as leader (default: hold the leadership until SIGINT or SIGTERM)',
    )
    .option('--observe', 'print the current leader and each change, without becoming a candidate')
    .details(
      `
Waits to become the leader, then runs the command. Without a command, it prints the leader and
waits for SIGINT or SIGTERM. On exit it resigns, and the next candidate takes over immediately. If
it dies instead, the next candidate takes over after --ttl.

The command is started and stopped as with kvctl lock. It receives the fencing token for its term
in QUORATE_TOKEN.

Returns the command's exit code, or:
  0  stopped by SIGINT or SIGTERM, when there is no command
  6  not elected within --wait
  9  the leadership was lost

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
