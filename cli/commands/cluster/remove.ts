import { isCellName } from '../../../src/core/cluster/cells.js';
import { usageError } from '../../output/failure.js';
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
    .option('--cell', 'also remove the other members of its cell')
    .option(...DEAD_OPTION)
    .action((id: string, flags: MemberChangeFlags & { cell?: true }, self: KvCommand) => {
      if (isCellName(id))
        throw usageError(
          `${id} is a cell, not a node`,
          'Nothing was changed. To remove a cell, name one of its members, with --cell. `kvctl cluster status` lists them.',
        );
      return runMemberChange(self, {
        kind: 'remove',
        id,
        cell: flags.cell ?? false,
        absent: listAbsentMembers(id, flags),
      });
    });
}
