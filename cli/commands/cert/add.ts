import { BUILT_IN_ROLES } from '../../../src/core/access/grant.js';
import { note } from '../../output/output.js';
import { parseSetting } from '../../../src/node/settings.js';
import { KvCommand } from '../../options/kv-command.js';
import {
  loadCaFolder,
  CA_FOLDER_OPTION,
  type IssueOptions,
  validForOption,
  printIssued,
} from './issue-options.js';

type AddOptions = IssueOptions & { role: string; address?: string };

/**
 * `kvctl cert add` issues one more identity file (a private key and its TLS certificate) from the
 * certificate authority folder that `kvctl cert init` created.
 */
export function certAddCommand(): KvCommand {
  return new KvCommand('add', 'create an identity for an application, user or new node')
    .argument('<name>', 'name that identifies the holder in the audit log and in revocations')
    .requiredOption(
      '--role <role>',
      'reader, writer, admin, node, or a custom role defined with `kvctl role`',
    )
    .requiredOption(...CA_FOLDER_OPTION)
    .option('--address <address>', 'address of a new node: HOST:PORT/ZONE (/ZONE is optional)')
    .addOption(validForOption('398d'))
    .action(async (nameArgument: string, options: AddOptions, command: KvCommand) => {
      // Names and roles follow the rule for node ids, so they are validated as the setting `node`.
      // The last argument labels the value in error messages.
      const name = parseSetting('node', nameArgument, 'name');
      const role = parseSetting('node', options.role, '--role');
      const { address, validFor } = options;
      const [member] =
        address === undefined ? [] : parseSetting('members', [`${name}=${address}`], '--address');
      const CaFolder = await loadCaFolder();
      const folder = CaFolder.open(options.in);
      await printIssued(command, [await folder.add(name, role, validFor, member)]);
      if (!BUILT_IN_ROLES.has(role)) {
        const builtIn = [...BUILT_IN_ROLES.keys()].join(', ');
        note(
          `${role} is not a built-in role (${builtIn}), so it has only the rights that you give it with \`kvctl role grant\`.`,
        );
      }
    });
}
