import { once } from 'node:events';
import type { Kv, Leader } from '../../src/index.js';
import { withKv } from '../connection.js';
import { CommandFailure, EXIT, usageError } from '../failure.js';
import { printFields, type OutputFormat } from '../output/output.js';
import { givenUp, onceHeld, runWhile, type Held } from '../process/run-while.js';
import { leaseAsOption, thisProcess, withLeaseOptions, type LeaseFlags } from '../settings.js';
import { interruption } from '../process/interruption.js';
import { KvCommand } from '../kv-command.js';

type ElectFlags = LeaseFlags & { readonly observe?: true };

export function electCommand(): KvCommand {
  const command = new KvCommand('elect', 'run for leader, or watch who leads')
    .argument('<name>', 'name of the election; its key is election/NAME')
    .argument('[command...]', 'what to run while leading; without it: lead until SIGINT or SIGTERM')
    .addOption(leaseAsOption('name that others see for this candidate'))
    .option('--observe', 'only print the current leader, and each new one');
  return withLeaseOptions(command)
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
    .run(async (settings, name: string, words: string[], options: ElectFlags) => {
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
async function lead(held: Held, stopped: AbortSignal): Promise<number> {
  if (!stopped.aborted && !held.signal.aborted)
    await Promise.race([once(stopped, 'abort'), once(held.signal, 'abort')]);
  if (held.signal.aborted)
    throw new CommandFailure(EXIT.lost, 'LOST', (held.signal.reason as Error).message);
  return (await givenUp(held)) ? EXIT.ok : EXIT.lost;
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
