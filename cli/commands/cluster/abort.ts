import { KvCommand } from '../../options/kv-command.js';
import { run } from './run-change.js';

export function abortCommand(): KvCommand {
  return new KvCommand(
    'abort',
    'cancel a membership change before requests switch to the new replicas',
  ).action((_: unknown, self: KvCommand) => run(self, { kind: 'abort', absent: [] }));
}
