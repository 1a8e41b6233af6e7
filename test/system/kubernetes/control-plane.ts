import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { eventually } from '../../support/eventually.js';
import { ROOT } from '../../support/paths.js';
import type { Host } from '../hosts/host.js';
import type { Program } from '../hosts/program.js';
import { Api } from './api.js';

const HERE = join(ROOT, 'test/system/kubernetes');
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
  'disruption',
  'podgc',
];

export interface ControlPlane {
  readonly api: Api;
  /** The environment for kubectl and Helm. */
  readonly env: NodeJS.ProcessEnv;
  readonly programs: readonly Program[];
}

/** Starts etcd, the API server, the controller manager and the scheduler. */
export async function startControlPlane(
  host: Host,
  folder: string,
  machines: { readonly sendsHeartbeats: boolean },
): Promise<ControlPlane> {
  const env = { HOME: folder, KUBECONFIG: writeCredentials(folder, host.address) };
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
    `--bind-address=${host.address}`,
    `--advertise-address=${host.address}`,
    '--endpoint-reconciler-type=none',
    `--cert-dir=${folder}`,
    `--token-auth-file=${folder}/tokens`,
    `--service-account-key-file=${folder}/accounts.key`,
    `--service-account-signing-key-file=${folder}/accounts.key`,
    '--service-account-issuer=test',
    `--admission-control-config-file=${HERE}/admission.yml`,
    '--feature-gates=MutatingAdmissionPolicy=true',
    '--runtime-config=admissionregistration.k8s.io/v1beta1=true',
    '--kubelet-preferred-address-types=InternalIP',
    // Without heartbeats, nothing would remove a machine's not-ready taint.
    ...(machines.sendsHeartbeats ? [] : ['--disable-admission-plugins=TaintNodesByCondition']),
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

  await host.start(['kubectl', 'create', '-f', `${HERE}/assigned-ids.yml`], env).result();
  for (const kind of ['ServiceMonitor', 'PrometheusRule'])
    await addKind(api, 'monitoring.coreos.com', kind);
  for (const kind of ['Issuer', 'Certificate']) await addKind(api, 'cert-manager.io', kind);
  const flags = [`--kubeconfig=${env.KUBECONFIG}`, '--leader-elect=false', '--secure-port=0'];
  start('kube-scheduler', ...flags);
  start(
    'kube-controller-manager',
    ...flags,
    `--controllers=${CONTROLLERS.join()}${machines.sendsHeartbeats ? ',nodelifecycle' : ''}`,
    '--pvclaimbinder-sync-period=1s',
  );
  await untilServed('/api/v1/namespaces/default/serviceaccounts/default');
  return { api, env, programs };
}

/** Returns the path of the kubeconfig file. */
function writeCredentials(folder: string, address: string): string {
  const token = randomUUID();
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2_048 });
  writeFileSync(join(folder, 'accounts.key'), privateKey.export({ type: 'pkcs1', format: 'pem' }));
  writeFileSync(join(folder, 'tokens'), `${token},test,1,system:masters\n`);
  const cluster = { server: `https://${address}:6443`, 'certificate-authority': 'apiserver.crt' };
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

/** Defines a custom resource, without its schema. */
export async function addKind(
  api: Api,
  group: string,
  kind: string,
  version = 'v1',
): Promise<void> {
  const plural = `${kind.toLowerCase()}s`;
  const openAPIV3Schema = { type: 'object', 'x-kubernetes-preserve-unknown-fields': true };
  const versions = [{ name: version, served: true, storage: true, schema: { openAPIV3Schema } }];
  await api.send('POST', '/apis/apiextensions.k8s.io/v1/customresourcedefinitions', {
    metadata: { name: `${plural}.${group}` },
    spec: { group, scope: 'Namespaced', names: { kind, plural }, versions },
  });
}
