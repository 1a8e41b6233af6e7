import { Command } from 'commander';
import { RELEASE } from '../../src/release.js';
import { printFields } from '../output/output.js';
import { KvCommand } from '../kv-command.js';

export function versionCommand(): Command {
  return new KvCommand('version', 'print the release of kvctl').run((settings) => {
    const view = { kvctl: RELEASE, node: process.version };
    return printFields(settings.output, Object.entries(view), view);
  });
}
