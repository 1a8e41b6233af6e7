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
    .action((texts: string[], { absent }: MemberChangeFlags, self: KvCommand) => {
      const nodes = texts.map((text) => parseNodeArgument(text, resolveSettings(self).zone));
      return runMemberChange(self, { kind: 'add', nodes, absent });
    });
}
