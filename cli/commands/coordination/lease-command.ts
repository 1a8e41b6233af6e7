// The options that `kvctl lock` and `kvctl elect` share. Both commands hold a lease while a child
// process runs.

import { hostname } from 'node:os';
import { KvCommand } from '../../options/kv-command.js';
import { waitArgument, createDurationParser, graceOption } from '../../options/settings.js';

/** The parsed options. Durations are in milliseconds. */
export interface LeaseFlags {
  /** The holder name that others see. */
  readonly as?: string;
  readonly ttl?: number;
  readonly wait?: number;
  /** How long the child process has between SIGTERM and SIGKILL. */
  readonly grace: number;
  /** Applies only to `kvctl elect`. */
  readonly observe?: true;
}

export const defaultHolderName = (): string => `${hostname()}:${process.pid}`;

/** Creates a command with the lease options. `holderHelp` is the help text of `--as`. */
export function createLeaseCommand(
  name: string,
  description: string,
  holderHelp: string,
): KvCommand {
  return new KvCommand(name, description)
    .option('--as <text>', `${holderHelp} (default: HOST:PID)`)
    .option(
      '--ttl <duration>',
      'lease duration: how long others wait if the holder dies, 100ms to 24h (default: 10s)',
      createDurationParser(
        /* minMs */ 100,
        /* maxMs */ 86_400_000,
        'a duration from 100ms to 24h with a unit, such as 30s or 5m',
      ),
    )
    .option(
      '--wait <duration>',
      'maximum time to wait, or 0 to fail immediately (default: no limit)',
      waitArgument,
    )
    .addOption(graceOption());
}
