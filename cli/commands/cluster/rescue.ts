import { listArgument } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';
import { runMemberChange } from './run-change.js';
import { ListOption } from '../../options/repetition.js';

/**
 * Defines `kvctl cluster rescue`. Without --yes, `runMemberChange` only does a dry run. `absent`,
 * the down members that a change must not wait for, is empty because `lost` names them.
 */
export function rescueCommand(): KvCommand {
  return new KvCommand(
    'rescue',
    'force the removal of permanently lost members; acknowledged writes may be lost',
  )
    .addOption(
      new ListOption(
        '--lost <nodes>',
        'the lost members, for example n2,n3',
        listArgument,
      ).makeOptionMandatory(),
    )
    .option('--yes', 'perform the rescue; without this flag, only report what may be lost')
    .details(
      '\nAll other members must be running. Never restart a lost member with its old data folder.',
    )
    .action(({ lost }: { lost: string[] }, self: KvCommand) =>
      runMemberChange(self, { kind: 'rescue', lost, absent: [] }),
    );
}
