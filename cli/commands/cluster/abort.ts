import { KvCommand } from '../../options/kv-command.js';
import { runMemberChange } from './run-change.js';

/**
 * Defines `kvctl cluster abort`. An abort is submitted and followed like any other membership
 * change. `absent`, the down members that a change must not wait for, is always empty here.
 */
export function abortCommand(): KvCommand {
  return new KvCommand(
    'abort',
    'cancel a membership change before requests switch to the new replicas',
  ).action((_: unknown, self: KvCommand) => runMemberChange(self, { kind: 'abort', absent: [] }));
}
