import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { eventually } from '../../support/eventually.js';
import { ROOT } from '../../support/paths.js';
import type { Host } from '../hosts/host.js';
import type { Program } from '../hosts/program.js';
import { Api } from './api.js';

const START_WITHIN_MS = 120_000;
const CONTROLLERS = [
  'statefulset',
  'deployment',
  'replicaset',
  'job',
  'endpointslice',
  'serviceaccount',
  'namespace',
  'garbagecollector',
  'persistentvolume-binder',
  'pvc-protection',
  'ephemeral-volume',
];

/** The zone of each machine. Separate machines do not imply separate zones. */
export const ZONES: Readonly<Record<string, string>> = {
  m1: 'east',
  m2: 'east',
  m3: 'north',
  m4: 'west',
  m5: 'north',
  m6: 'west',
};

export interface ControlPlane {
  readonly api: Api;
  /** The environment for kubectl and Helm. */
  readonly env: NodeJS.ProcessEnv;
  readonly programs: readonly Program[];
}

/** Starts etcd, the API server, the controller manager and the scheduler on the host's loopback. */
export async function startControlPlane(host: Host, folder: string): Promise<ControlPlane> {
  const env = { HOME: folder, KUBECONFIG: writeCredentials(folder) };
  const programs: Program[] = [];
  const start = (...command: string[]): Program => {
    const program = host.start(command, env);
    programs.push(program);
    return program;
  };

  // Keep etcd's data in memory, so that its syncs do not compete with those of the nodes.
  await host.sh(`mkdir ${folder}/etcd; mount -t tmpfs -o mode=700 etcd ${folder}/etcd`);
  await start('etcd', `--data-dir=${folder}/etcd`).says('ready to serve client requests');
  await start(
    'kube-apiserver',
    '--etcd-servers=http://127.0.0.1:2379',
    '--bind-address=127.0.0.1',
    '--advertise-address=127.0.0.1',
    '--endpoint-reconciler-type=none',
    `--cert-dir=${folder}`,
    `--token-auth-file=${folder}/tokens`,
    `--service-account-key-file=${folder}/accounts.key`,
    `--service-account-signing-key-file=${folder}/accounts.key`,
    '--service-account-issuer=test',
    `--admission-control-config-file=${ROOT}/test/system/kubernetes/admission.yml`,
    // The machines send no heartbeats, so nothing would remove their not-ready taint.
    '--disable-admission-plugins=TaintNodesByCondition',
  ).says('Serving securely', START_WITHIN_MS);
  await start('kubectl', 'proxy', `--unix-socket=${folder}/api`).says('Starting to serve');
  const api = new Api(`${folder}/api`);
  const untilServed = (path: string): Promise<void> =>
    eventually(
      `the API serves ${path}`,
      () =>
        api.send('GET', path).then(
          () => true,
          () => false,
        ),
      START_WITHIN_MS,
    );
  await untilServed('/readyz');

  await addMachines(api);
  for (const kind of ['ServiceMonitor', 'PrometheusRule'])
    await addKind(api, 'monitoring.coreos.com', kind);
  for (const kind of ['Issuer', 'Certificate']) await addKind(api, 'cert-manager.io', kind);
  const flags = [`--kubeconfig=${env.KUBECONFIG}`, '--leader-elect=false', '--secure-port=0'];
  start('kube-scheduler', ...flags);
  start(
    'kube-controller-manager',
    ...flags,
    `--controllers=${CONTROLLERS.join()}`,
    '--pvclaimbinder-sync-period=1s',
  );
  await untilServed('/api/v1/namespaces/default/serviceaccounts/default');
  return { api, env, programs };
}

/** Returns the path of the kubeconfig file. */
function writeCredentials(folder: string): string {
  const token = randomUUID();
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2_048 });
  writeFileSync(join(folder, 'accounts.key'), privateKey.export({ type: 'pkcs1', format: 'pem' }));
  writeFileSync(join(folder, 'tokens'), `${token},test,1,system:masters\n`);
  const cluster = { server: 'https://127.0.0.1:6443', 'certificate-authority': 'apiserver.crt' };
  const config = {
    apiVersion: 'v1',
    kind: 'Config',
    'current-context': 'test',
    clusters: [{ name: 'test', cluster }],
    users: [{ name: 'test', user: { token } }],
    contexts: [{ name: 'test', context: { cluster: 'test', user: 'test' } }],
  };
  const file = join(folder, 'kubeconfig');
  writeFileSync(file, JSON.stringify(config), { mode: 0o600 });
  return file;
}

async function addMachines(api: Api): Promise<void> {
  for (const [name, zone] of Object.entries(ZONES)) {
    const labels = { 'kubernetes.io/hostname': name, 'topology.kubernetes.io/zone': zone };
    const capacity = { cpu: '16', memory: '64Gi', pods: '110' };
    await api.send('POST', '/api/v1/nodes', { metadata: { name, labels }, status: { capacity } });
  }
}

/** Defines a custom resource, without its schema. */
async function addKind(api: Api, group: string, kind: string): Promise<void> {
  const plural = `${kind.toLowerCase()}s`;
  const openAPIV3Schema = { type: 'object', 'x-kubernetes-preserve-unknown-fields': true };
  const versions = [{ name: 'v1', served: true, storage: true, schema: { openAPIV3Schema } }];
  await api.send('POST', '/apis/apiextensions.k8s.io/v1/customresourcedefinitions', {
    metadata: { name: `${plural}.${group}` },
    spec: { group, scope: 'Namespaced', names: { kind, plural }, versions },
  });
}
