import { usageError } from '../../output/failure.js';
import { writeData } from '../../output/output.js';
import { buildClientSecret, buildNodesSecret } from './kubernetes.js';
import { KvCommand } from '../../options/kv-command.js';
import { loadCaFolder, CA_FOLDER_OPTION } from './issue-options.js';

/**
 * `kvctl cert secrets` prints identity files (private key and certificate) from the folder of the
 * certificate authority as Kubernetes Secrets.
 */
export function certSecretsCommand(): KvCommand {
  return new KvCommand('secrets', 'print identities as Kubernetes Secrets, for kubectl apply')
    .argument(
      '[names...]',
      'client identities; each becomes identity.pem in the Secret quorate-NAME',
    )
    .requiredOption(...CA_FOLDER_OPTION)
    .option('--nodes', "include the Secret quorate-identities, with all nodes' identities")
    .details(
      `
The output is always JSON. It contains the identities' private keys, but never the CA's key.

Examples:
  kvctl cert secrets backup --nodes --in prod | kubectl -n quorate apply -f -
  kvctl cert secrets shop --in prod | kubectl -n shop apply -f -`,
    )
    .action(async (names: string[], options: { in: string; nodes?: true }) => {
      if (names.length === 0 && !options.nodes)
        throw usageError('specify the names of identities, --nodes, or both');
      const CaFolder = await loadCaFolder();
      const folder = CaFolder.open(options.in);
      const items = names.map((name) => buildClientSecret(folder, name));
      if (options.nodes) items.push(await buildNodesSecret(folder));
      await writeData(`${JSON.stringify({ apiVersion: 'v1', kind: 'List', items })}\n`);
    });
}
