import { KvCommand } from '../../options/kv-command.js';
import { type Flags, DEAD_OPTION, changing, run, absentOf } from './run-change.js';

/**
 * Defines `kvctl cluster remove`. `absent` lists down members that the change must not wait for,
 * and --dead adds the removed node to them.
 */
export function removeCommand(): KvCommand {
  return changing('remove', 'remove a node, and move its data to the others')
    .argument('<node>', 'node id')
    .option(...DEAD_OPTION)
    .action((id: string, flags: Flags, self: KvCommand) =>
      run(self, { kind: 'remove', id, absent: absentOf(id, flags) }),
    );
}
