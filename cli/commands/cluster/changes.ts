import { formatCount } from '../../output/format.js';
import type { Settings } from '../../options/settings.js';
import { ChangeClient } from '../../admin/change-client.js';
import { KvCommand } from '../../options/kv-command.js';
import { formatWait, formatMembers, printChangeResult } from './run-change.js';

/**
 * Defines `kvctl cluster changes`. A membership change first copies data to the new replicas, and
 * then switches requests to the new member list.
 */
export function changesCommand(): KvCommand {
  return new KvCommand(
    'changes',
    'show the membership change in progress, and which nodes it is waiting for',
  ).run(showProgress);
}

async function showProgress(settings: Settings): Promise<void> {
  const progress = await new ChangeClient(settings).fetchProgress(/* once */ true);
  // `step` is `none` if no change is in progress. `change` describes the change, and `waits` lists
  // the nodes that it is waiting for, each with a reason.
  const { step, change, copied, total, waits } = progress;
  const stepText =
    step === 'copying'
      ? `${formatCount(copied)} of about ${formatCount(total)} records copied to the new replicas`
      : 'requests now use the new member list';
  const idleLines = [`No change is in progress. ${formatMembers(progress)}`];
  const progressLines = [`${change}: ${stepText}`, ...waits.map(formatWait)];
  await printChangeResult(settings, progress, step === 'none' ? idleLines : progressLines);
}
