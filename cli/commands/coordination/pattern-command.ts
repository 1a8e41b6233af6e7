// What the commands for queues, streams and consumers share.

import type { Kv } from '../../../src/index.js';
import { inNamespace, withKv } from '../../options/connection.js';
import { KvCommand } from '../../options/kv-command.js';
import type { Settings } from '../../options/settings.js';
import { usageError } from '../../output/failure.js';

export interface NamespaceFlags {
  readonly namespace?: string;
}

/** Creates a subcommand with `--namespace`. `kind` is the noun for its help, such as `queue`. */
export function createSubcommand(kind: string, name: string, description: string): KvCommand {
  const help = `namespace in which the application uses the ${kind}`;
  return new KvCommand(name, description).option('--namespace <prefix>', help);
}

/** Connects to the cluster, and runs `use` with a client for the keys under `--namespace`. */
export function withNamespace<T>(
  settings: Settings,
  { namespace }: NamespaceFlags,
  use: (kv: Kv<Uint8Array>) => Promise<T>,
): Promise<T> {
  if (settings.consistency !== undefined)
    throw usageError('--consistency: queues and streams always need a majority of replicas');
  return withKv(settings, (kv) => use(inNamespace(kv, namespace)));
}
