import type { KvCommand } from '../../options/kv-command.js';
import {
  type MemberChangeFlags,
  DEAD_OPTION,
  createMemberChangeCommand,
  runMemberChange,
  parseNodeArgument,
  listAbsentMembers,
} from './run-change.js';

/** Defines `kvctl cluster replace`. With --dead, the change does not wait for the old node. */
export function replaceCommand(): KvCommand {
  return createMemberChangeCommand(
    'replace',
    'replace a node with a new one that takes over its data and zone',
  )
    .argument('<node>', 'node id')
    .requiredOption('--with <node>', 'the new node: ID or ID=HOST:PORT')
    .option(...DEAD_OPTION)
    .action((id: string, flags: MemberChangeFlags & { with: string }, self: KvCommand) =>
      runMemberChange(self, {
        kind: 'replace',
        id,
        by: parseNodeArgument(flags.with),
        absent: listAbsentMembers(id, flags),
      }),
    );
}
