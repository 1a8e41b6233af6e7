import { checkCommand } from './check.js';
import { showCommand } from './show.js';
import { KvCommand } from '../../options/kv-command.js';
import { initCommand } from './init.js';
import { addCommand } from './add.js';
import { renewCommand } from './renew.js';
import { secretsCommand } from './secrets.js';

/**
 * `kvctl cert` groups the commands that manage identity files. Each file holds the private key and
 * certificate with which a node or client authenticates over TLS.
 */
export function certCommand(): KvCommand {
  return new KvCommand('cert', 'create, renew and check TLS identity files')
    .addCommand(initCommand())
    .addCommand(addCommand())
    .addCommand(renewCommand())
    .addCommand(secretsCommand())
    .addCommand(showCommand())
    .addCommand(checkCommand());
}
