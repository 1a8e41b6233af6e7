import { resolveSettings } from '../../options/settings.js';
import type { KvCommand } from '../../options/kv-command.js';
import {
  type MemberChangeFlags,
  createMemberChangeCommand,
  runMemberChange,
  parseNodeArgument,
} from './run-change.js';

/**
 * Defines `kvctl cluster add`, the membership change that adds nodes. `absent` lists down members
 * that the change must not wait for.
 */
export function addCommand(): KvCommand {
  return createMemberChangeCommand('add', 'add nodes that were started with --seeds')
    .argument(
      '<nodes...>',
      'ID or ID=HOST:PORT, optionally followed by /ZONE (default: --zone, or the zone in its identity)',
    )
    .option(
      '--cells',
      'group the nodes into cells: sets that hold the same partitions, with one node per replica. Cells that lack members are filled first',
    )
    .action((texts: string[], flags: MemberChangeFlags & { cells?: true }, self: KvCommand) => {
      const nodes = texts.map((text) => parseNodeArgument(text, resolveSettings(self).zone));
      const { absent, cells = false } = flags;
      return runMemberChange(self, { kind: 'add', nodes, cells, absent });
    });
}
