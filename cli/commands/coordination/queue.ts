// `kvctl queue` operates the SDK's job queues. Its subcommands are in the files `queue-*.ts`.

import { KvCommand } from '../../options/kv-command.js';
import { addCommand } from './queue-add.js';
import { cancelCommand, removeCommand, retryCommand } from './queue-changes.js';
import { deadCommand, getCommand, listCommand, waitCommand } from './queue-jobs.js';
import { statusCommand } from './queue-status.js';

export function queueCommand(): KvCommand {
  return new KvCommand('queue', 'monitor job queues, and add, inspect, cancel or retry jobs')
    .addCommand(statusCommand())
    .addCommand(listCommand())
    .addCommand(getCommand())
    .addCommand(addCommand())
    .addCommand(cancelCommand())
    .addCommand(waitCommand())
    .addCommand(deadCommand())
    .addCommand(retryCommand())
    .addCommand(removeCommand());
}
