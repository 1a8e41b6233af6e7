import type { KvCommand } from '../../options/kv-command.js';
import {
  type MemberChangeFlags,
  DEAD_OPTION,
  createMemberChangeCommand,
  runMemberChange,
  listAbsentMembers,
} from './run-change.js';

/**
 * Defines `kvctl cluster remove`. `absent` lists down members that the change must not wait for,
 * and --dead adds the removed node to them.
 */
export function removeCommand(): KvCommand {
  return createMemberChangeCommand('remove', 'remove a node, and move its data to the others')
    .argument('<node>', 'node id')
    .option(...DEAD_OPTION)
    .action((id: string, flags: MemberChangeFlags, self: KvCommand) =>
      runMemberChange(self, { kind: 'remove', id, absent: listAbsentMembers(id, flags) }),
    );
}
