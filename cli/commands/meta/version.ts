import { RELEASE } from '../../../src/release.js';
import { printFields } from '../../output/output.js';
import { KvCommand } from '../../options/kv-command.js';

/** `kvctl version` prints the versions of kvctl and of Node.js. */
export function versionCommand(): KvCommand {
  return new KvCommand('version', 'print the kvctl version').run((settings) => {
    const view = { kvctl: RELEASE, node: process.version };
    return printFields(settings.output, Object.entries(view), view);
  });
}
