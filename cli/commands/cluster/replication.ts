import { MAX_REPLICATION } from '../../../src/core/members/member-list.js';
import { usageError } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import { type Flags, changing, run } from './run-change.js';

/**
 * Defines `kvctl cluster replication`, which runs as a membership change. `absent` lists down
 * members that the change must not wait for.
 */
export function replicationCommand(): KvCommand {
  return changing('replication', 'change the replication factor')
    .argument(
      '<replicas>',
      `replicas per key, 1 to ${MAX_REPLICATION}; can be lowered only one step at a time`,
    )
    .action((text: string, { absent }: Flags, self: KvCommand) => {
      if (!/^[1-9]\d*$/.test(text) || Number(text) > MAX_REPLICATION)
        throw usageError(`replicas: must be a whole number from 1 to ${MAX_REPLICATION}`);
      return run(self, { kind: 'replication', replication: Number(text), absent });
    });
}
