import { formatCount } from '../../output/format.js';
import type { Settings } from '../../options/settings.js';
import { ChangeClient } from '../../admin/follow-change.js';
import { KvCommand } from '../../options/kv-command.js';
import { waitLine, membersLine, print } from './run-change.js';

/**
 * Defines `kvctl cluster changes`. A membership change first copies data to the new replicas, and
 * then switches requests to the new member list.
 */
export function changesCommand(): KvCommand {
  return new KvCommand(
    'changes',
    'show the membership change in progress, and which nodes it is waiting for',
  ).run(show);
}

async function show(settings: Settings): Promise<void> {
  const progress = await new ChangeClient(settings).progress(true);
  const { step, change, copied, total, waits } = progress;
  const far =
    step === 'copying'
      ? `${formatCount(copied)} of about ${formatCount(total)} records copied ahead`
      : 'requests go by the new list';
  const idle = [`No change is in progress. ${membersLine(progress)}`];
  const busy = [`${change}: ${far}`, ...waits.map(waitLine)];
  await print(settings, progress, step === 'none' ? idle : busy);
}
