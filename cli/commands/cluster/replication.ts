import { MAX_REPLICATION } from '../../../src/core/members/member-list.js';
import { usageError } from '../../output/failure.js';
import type { KvCommand } from '../../options/kv-command.js';
import {
  type MemberChangeFlags,
  createMemberChangeCommand,
  runMemberChange,
} from './run-change.js';

/**
 * Defines `kvctl cluster replication`, which runs as a membership change. `absent` lists down
 * members that the change must not wait for.
 */
export function replicationCommand(): KvCommand {
  return createMemberChangeCommand('replication', 'change the replication factor')
    .argument(
      '<replicas>',
      `replicas per key, 1 to ${MAX_REPLICATION}; can be lowered only one step at a time`,
    )
    .action((text: string, { absent }: MemberChangeFlags, self: KvCommand) => {
      if (!/^[1-9]\d*$/.test(text) || Number(text) > MAX_REPLICATION)
        throw usageError(`replicas: must be a whole number from 1 to ${MAX_REPLICATION}`);
      return runMemberChange(self, { kind: 'replication', replication: Number(text), absent });
    });
}
