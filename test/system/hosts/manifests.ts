// Reads the nodes' settings from compose.yml and from Kubernetes manifests.

import { chmodSync, chownSync, copyFileSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { parse, parseAllDocuments } from 'yaml';
import { shipped, type Confinement } from './container.js';
import type { Network } from './network.js';

export interface Service {
  readonly build: object;
  readonly command: string[];
  readonly environment: Record<string, string>;
  readonly ports: [string];
  readonly volumes: [string];
  readonly restart: string;
  readonly stop_grace_period: string;
  readonly ulimits: { readonly nofile: number };
}

interface Probe {
  readonly httpGet: { readonly path: string; readonly port: string };
}

interface StatefulSet {
  readonly metadata: { readonly name: string };
  readonly spec: { serviceName: string; replicas: number; template: { spec: Pod } };
}

export interface Pod {
  readonly securityContext: Record<'runAsUser' | 'runAsGroup' | 'fsGroup', number>;
  readonly terminationGracePeriodSeconds: number;
  readonly volumes: [{ readonly name: string; readonly secret: { readonly defaultMode: number } }];
  readonly containers: [
    Record<'startupProbe' | 'livenessProbe' | 'readinessProbe', Probe> & {
      readonly env: { name: string; value?: string }[];
      readonly ports: { name: string; containerPort: number }[];
      readonly lifecycle: { preStop: { exec: { command: string[] } } };
      readonly resources: { limits: { memory: string } };
      readonly securityContext: {
        readonly allowPrivilegeEscalation: boolean;
        readonly readOnlyRootFilesystem: boolean;
        readonly capabilities: { drop: string[] };
      };
      readonly volumeMounts: { name: string; mountPath: string; readOnly?: boolean }[];
    },
  ];
}

export function readComposeNodes(): [name: string, service: Service][] {
  const { services } = parse(shipped('compose.yml'), { merge: true });
  return Object.entries<Service>(services).filter(([, each]) => 'build' in each);
}

export function readStatefulSet(manifest: string): StatefulSet {
  return parseAllDocuments(manifest)
    .find((each) => each.get('kind') === 'StatefulSet')
    ?.toJS();
}

export function variablesOf(pod: Pod, podName: string): Record<string, string> {
  const env: Record<string, string> = {};
  // The only variable without a value is the name of the pod.
  for (const { name, value = podName } of pod.containers[0].env)
    env[name] = value.replace(/\$\((\w+)\)/, (_, earlier: string) => env[earlier] as string);
  return env;
}

export function probeUrls(pod: Pod, address: string): string[] {
  const [{ startupProbe, livenessProbe, readinessProbe, ports }] = pod.containers;
  return [startupProbe, livenessProbe, readinessProbe].map(({ httpGet }) => {
    const port = ports.find(({ name }) => name === httpGet.port)?.containerPort;
    return `http://${address}:${port}${httpGet.path}`;
  });
}

/** Creates a pod's claim and Secret, with the owners and modes that the kubelet gives them. */
export function createVolumes(
  network: Network,
  pod: Pod,
  podName: string,
  caFolder: string,
): Confinement['mounts'] {
  const { fsGroup } = pod.securityContext;
  const [identities] = pod.volumes;
  const claim = folderOf(network, podName, 0, fsGroup, 0o2775);
  const secret = folderOf(network, `${podName}-secret`, 0, fsGroup, 0o3777);
  const file = join(secret, `${podName}.pem`);
  copyFileSync(join(caFolder, `${podName}.pem`), file);
  chownSync(file, 0, fsGroup);
  chmodSync(file, identities.secret.defaultMode);
  return pod.containers[0].volumeMounts.map((mount) => ({
    folder: mount.name === identities.name ? secret : claim,
    at: mount.mountPath,
    isReadOnly: mount.readOnly,
  }));
}

export function folderOf(
  network: Network,
  name: string,
  uid: number,
  gid: number,
  mode: number,
): string {
  const folder = join(network.folder, name);
  mkdirSync(folder);
  chownSync(folder, uid, gid);
  chmodSync(folder, mode);
  return folder;
}
