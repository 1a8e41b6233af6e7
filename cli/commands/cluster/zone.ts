import type { KvCommand } from '../../options/kv-command.js';
import {
  type MemberChangeFlags,
  createMemberChangeCommand,
  runMemberChange,
} from './run-change.js';

/**
 * Defines `kvctl cluster zone`, which runs as a membership change. `absent` lists down members that
 * the change must not wait for.
 */
export function zoneCommand(): KvCommand {
  return createMemberChangeCommand('zone', 'move a node to another zone')
    .argument('<node>', 'node id')
    .argument('<zone>', 'name of the new zone')
    .action((id: string, zone: string, { absent }: MemberChangeFlags, self: KvCommand) =>
      runMemberChange(self, { kind: 'zone', id, zone, absent }),
    );
}
