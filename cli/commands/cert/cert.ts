import { certCheckCommand } from './check.js';
import { certShowCommand } from './show.js';
import { KvCommand } from '../../options/kv-command.js';
import { certInitCommand } from './init.js';
import { certAddCommand } from './add.js';
import { certRenewCommand } from './renew.js';
import { certSecretsCommand } from './secrets.js';

/**
 * `kvctl cert` groups the commands that manage identity files. Each file holds the private key and
 * certificate with which a node or client authenticates over TLS.
 */
export function certCommand(): KvCommand {
  return new KvCommand('cert', 'create, renew and check TLS identity files')
    .addCommand(certInitCommand())
    .addCommand(certAddCommand())
    .addCommand(certRenewCommand())
    .addCommand(certSecretsCommand())
    .addCommand(certShowCommand())
    .addCommand(certCheckCommand());
}
