import { KvCommand } from '../../options/kv-command.js';
import { type Flags, changing, run } from './run-change.js';

/**
 * Defines `kvctl cluster zone`, which runs as a membership change. `absent` lists down members that
 * the change must not wait for.
 */
export function zoneCommand(): KvCommand {
  return changing('zone', 'move a node to another zone')
    .argument('<node>', 'node id')
    .argument('<zone>', 'name of the new zone')
    .action((id: string, zone: string, { absent }: Flags, self: KvCommand) =>
      run(self, { kind: 'zone', id, zone, absent }),
    );
}
