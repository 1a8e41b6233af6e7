import { membersCommand } from './members.js';
import { initCommand } from './init.js';
import { finalizeCommand } from './finalize.js';
import { addCommand } from './add.js';
import { removeCommand } from './remove.js';
import { replaceCommand } from './replace.js';
import { zoneCommand } from './zone.js';
import { replicationCommand } from './replication.js';
import { changesCommand } from './changes.js';
import { abortCommand } from './abort.js';
import { rescueCommand } from './rescue.js';
import { KvCommand } from '../../options/kv-command.js';
import { catchUpCommand } from './catch-up.js';
import { okToStopCommand } from './ok-to-stop.js';
import { prepareStopCommand } from './prepare-stop.js';
import { statusCommand } from './status.js';
import { placementCommand } from './placement.js';

/** Defines `kvctl cluster`, which only groups its subcommands. */
export function clusterCommand(): KvCommand {
  return new KvCommand(
    'cluster',
    'create or inspect the cluster, change its membership, or finalize an upgrade',
  )
    .addCommand(initCommand())
    .addCommand(statusCommand())
    .addCommand(membersCommand())
    .addCommand(placementCommand())
    .addCommand(okToStopCommand())
    .addCommand(prepareStopCommand())
    .addCommand(catchUpCommand())
    .addCommand(finalizeCommand())
    .addCommand(addCommand())
    .addCommand(removeCommand())
    .addCommand(replaceCommand())
    .addCommand(zoneCommand())
    .addCommand(replicationCommand())
    .addCommand(changesCommand())
    .addCommand(abortCommand())
    .addCommand(rescueCommand());
}
