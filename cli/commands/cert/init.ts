import { Option } from 'commander';
import type { Member } from '../../../src/core/cluster/placement.js';
import { usageError } from '../../output/failure.js';
import { parseSetting } from '../../../src/node/settings.js';
import { buildKubernetesMembers } from './kubernetes.js';
import { KvCommand } from '../../options/kv-command.js';
import { loadCaFolder, type IssueOptions, validForOption, printIssued } from './issue-options.js';

type InitOptions = Partial<IssueOptions> & { members?: string; kubernetes?: string };

/**
 * `kvctl cert init` sets up TLS for a cluster. It creates a folder with a certificate authority
 * (CA) and the first identity files, each of which holds a private key and its certificate.
 */
export function certInitCommand(): KvCommand {
  return new KvCommand(
    'init',
    'create a folder with a CA, an identity for each node, and an admin identity',
  )
    .argument(
      '<cluster>',
      'cluster name; use quorate for a cluster that was started without --cluster',
    )
    .option('--members <list>', 'all nodes: ID=HOST:PORT/ZONE,... (/ZONE is optional)')
    .addOption(
      new Option(
        '--kubernetes <namespace>',
        "instead of --members: create identities for the Helm chart's three pods and its backup job",
      ).conflicts('members'),
    )
    .option('--in <folder>', 'folder to create (default: the cluster name)')
    .addOption(validForOption('398d'))
    .action(async (name: string, options: InitOptions, command: KvCommand) => {
      const cluster = parseSetting('cluster', name, 'cluster');
      const { in: folder = cluster, kubernetes, validFor } = options;
      const members = parseInitialMembers(options);
      const CaFolder = await loadCaFolder();
      const issued = await CaFolder.init(folder, cluster, members, validFor);
      // The Helm chart's backup job needs an identity named `backup`, with the role `reader`.
      if (kubernetes !== undefined)
        issued.push(await CaFolder.open(folder).add('backup', 'reader', validFor));
      await printIssued(command, issued);
    });
}

function parseInitialMembers({ members, kubernetes }: InitOptions): Member[] {
  if (kubernetes !== undefined) return buildKubernetesMembers(kubernetes);
  if (members !== undefined) return parseSetting('members', members, '--members');
  throw usageError('specify the nodes with --members <list> or --kubernetes <namespace>');
}
