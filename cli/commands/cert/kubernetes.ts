// Kubernetes support for `kvctl cert`: the member list of the Helm chart, and Secrets that contain
// identity files (a private key and its certificate). The pod, Service and Secret names in this
// file must match those in cluster/deploy/chart.

import type { Member } from '../../../src/core/cluster/placement.js';
import { usageError } from '../../output/failure.js';
import type { CaFolder } from './ca-folder.js';

const NODES_SECRET = 'quorate-identities';
const POD_NAME = /^quorate-\d+$/;
const DNS_LABEL = /^[a-z\d](?:[a-z\d-]{0,61}[a-z\d])?$/;
const DNS_LABEL_RULE = 'must be 1 to 63 characters of a-z 0-9 -, and not start or end with -';

export interface KubernetesSecret {
  readonly apiVersion: 'v1';
  readonly kind: 'Secret';
  readonly metadata: { readonly name: string };
  /** File contents in base64, by file name. */
  readonly data: Readonly<Record<string, string>>;
}

/** Returns the three pods that form a new cluster, each in its own zone. */
export function buildKubernetesMembers(namespace: string): Member[] {
  if (!DNS_LABEL.test(namespace)) throw usageError(`--kubernetes: a namespace ${DNS_LABEL_RULE}`);
  return ['a', 'b', 'c'].map((zone, ordinal) => {
    const id = `quorate-${ordinal}`;
    return { id, address: `${id}.quorate.${namespace}.svc:7101`, zone };
  });
}

/**
 * Builds one Secret for all nodes, because the pods of a StatefulSet cannot mount different
 * Secrets.
 */
export async function buildNodesSecret(folder: CaFolder): Promise<KubernetesSecret> {
  // A pod whose file is dropped from the Secret fails only at its next restart, so the mistake
  // would go unnoticed. The Secret therefore includes every node in the member list or in the
  // folder.
  const pods = (await folder.listNames()).filter((name) => POD_NAME.test(name));
  const ids = new Set([...folder.members.map(({ id }) => id), ...pods]);
  const files = [...ids].map((id): [string, string] => {
    if (POD_NAME.test(id)) return [`${id}.pem`, folder.read(id)];
    throw usageError(
      `--nodes: ${id} is not the name of a pod, such as quorate-0`,
      'Create the folder with `kvctl cert init CLUSTER --kubernetes NAMESPACE`.',
    );
  });
  return buildSecret(NODES_SECRET, files);
}

export function buildClientSecret(folder: CaFolder, name: string): KubernetesSecret {
  const secretName = `quorate-${name}`;
  if (!DNS_LABEL.test(name)) throw usageError(`${name}: a Secret name ${DNS_LABEL_RULE}`);
  if (secretName === NODES_SECRET)
    throw usageError(`${name}: the Secret ${NODES_SECRET} is reserved for the nodes`);
  if (folder.members.some(({ id }) => id === name))
    throw usageError(`${name} is a node`, 'Use --nodes to print the Secret of all nodes.');
  return buildSecret(secretName, [['identity.pem', folder.read(name)]]);
}

function buildSecret(name: string, files: readonly [string, string][]): KubernetesSecret {
  const data = Object.fromEntries(
    files.map(([file, text]) => [file, Buffer.from(text).toString('base64')]),
  );
  return { apiVersion: 'v1', kind: 'Secret', metadata: { name }, data };
}
