import { once } from 'node:events';
import type { Kv, Leader } from '../../../src/index.js';
import { withKv } from '../../options/connection.js';
import { CommandFailure, EXIT, usageError } from '../../output/failure.js';
import type { KvCommand } from '../../options/kv-command.js';
import { printFields, type OutputFormat } from '../../output/output.js';
import { listenForInterrupt } from '../../process/interruption.js';
import {
  acquireAndRun,
  releaseLease,
  runWhileHeld,
  type HeldLease,
} from '../../process/run-while.js';
import { type LeaseFlags, defaultHolderName, createLeaseCommand } from './lease-command.js';

/**
 * `kvctl elect` campaigns in a leader election, and holds the leadership while a command runs or
 * until it is stopped. With `--observe`, it only prints the leaders.
 */
export function electCommand(): KvCommand {
  return createLeaseCommand(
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
    .run(async (settings, name: string, commandLine: string[], options: LeaseFlags) => {
      const format = settings.output ?? 'table';
      if (options.observe === true) {
        if (commandLine.length > 0)
          throw usageError('--observe: cannot be combined with a command');
        return withKv(settings, (kv) => observe(kv, name, format));
      }
      process.exitCode = await withKv(settings, async (kv) => {
        const { as: value = defaultHolderName(), ttl: ttlMs, wait: waitMs } = options;
        // `acquireAndRun` waits for the first callback to win the election, and then runs the
        // second, which returns the exit code. From then on, SIGINT and SIGTERM abort `stopped`.
        // `what` and `key` serve to tell the user who leads during a long wait.
        return acquireAndRun(
          kv,
          { what: `leadership of ${name}`, key: `election/${name}` },
          (signal) => kv.election(name, { ttlMs }).campaign(value, { signal, waitMs }),
          async (lease, stopped) => {
            const { token } = lease;
            const environment = { QUORATE_ELECTION: name, QUORATE_TOKEN: token };
            if (commandLine.length > 0)
              return runWhileHeld(lease, commandLine, environment, options.grace);
            await printLeader(format, { value, token });
            return holdLeadership(lease, stopped);
          },
        );
      });
    });
}

/** Holds the leadership until it is lost or `stopped` aborts, and returns the exit code. */
async function holdLeadership(lease: HeldLease, stopped: AbortSignal): Promise<number> {
  // `lease.signal` aborts when the leadership is lost.
  if (!stopped.aborted && !lease.signal.aborted)
    await Promise.race([once(stopped, 'abort'), once(lease.signal, 'abort')]);
  if (lease.signal.aborted)
    throw new CommandFailure(EXIT.lost, 'LOST', (lease.signal.reason as Error).message);
  const wasStillHeld = await releaseLease(lease);
  return wasStillHeld ? EXIT.ok : EXIT.lost;
}

/** Prints the current leader and each new one, until SIGINT or SIGTERM arrives. */
async function observe(kv: Kv<Uint8Array>, name: string, format: OutputFormat): Promise<void> {
  using stopped = listenForInterrupt();
  for await (const leader of kv.election(name).observe({ signal: stopped.signal }))
    await printLeader(format === 'json' ? 'jsonl' : format, leader);
}

function printLeader(format: OutputFormat, leader: Leader | undefined): Promise<void> {
  if (leader === undefined)
    return printFields(format, [['leader', format === 'table' ? 'nobody' : '']], { leader: null });
  const view = { leader: leader.value, token: leader.token };
  return printFields(format, Object.entries(view), view);
}
