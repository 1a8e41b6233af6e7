import { KvCommand } from '../../options/kv-command.js';
import { type Flags, DEAD_OPTION, changing, run, nodeOf, absentOf } from './run-change.js';

/**
 * Defines `kvctl cluster replace`. `absent` lists down members that the change must not wait for,
 * and --dead adds the replaced node to them.
 */
export function replaceCommand(): KvCommand {
  return changing('replace', 'replace a node with a new one that takes over its data and zone')
    .argument('<node>', 'node id')
    .requiredOption('--with <node>', 'the new node: ID or ID=HOST:PORT')
    .option(...DEAD_OPTION)
    .action((id: string, flags: Flags & { with: string }, self: KvCommand) =>
      run(self, { kind: 'replace', id, by: nodeOf(flags.with), absent: absentOf(id, flags) }),
    );
}
