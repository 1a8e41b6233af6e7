import { settingsOf } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';
import { type Flags, changing, run, nodeOf } from './run-change.js';

/**
 * Defines `kvctl cluster add`, the membership change that adds nodes. `absent` lists down members
 * that the change must not wait for.
 */
export function addCommand(): KvCommand {
  return changing('add', 'add nodes that were started with --seeds')
    .argument(
      '<nodes...>',
      'ID or ID=HOST:PORT, optionally followed by /ZONE (default: --zone, or the zone in its identity)',
    )
    .action((texts: string[], { absent }: Flags, self: KvCommand) => {
      const nodes = texts.map((text) => nodeOf(text, settingsOf(self).zone));
      return run(self, { kind: 'add', nodes, absent });
    });
}
