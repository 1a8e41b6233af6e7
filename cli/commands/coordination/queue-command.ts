// What the subcommands of `kvctl queue` share.

import type { Queue } from '../../../src/index.js';
import type { KvCommand } from '../../options/kv-command.js';
import type { Settings } from '../../options/settings.js';
import { createSubcommand, withNamespace, type NamespaceFlags } from './pattern-command.js';

export const NAME_ADVICE = 'If you expected some, check the name of the queue and --namespace.';

/** Creates a subcommand whose first argument names a queue. */
export function createQueueCommand(name: string, description: string): KvCommand {
  return createSubcommand('queue', name, description).argument('<queue>', 'name of the queue');
}

export function withQueue<T>(
  settings: Settings,
  name: string,
  flags: NamespaceFlags,
  use: (queue: Queue<unknown>) => Promise<T>,
): Promise<T> {
  return withNamespace(settings, flags, (kv) => use(kv.queue(name)));
}
