import { dirname } from 'node:path';
import { Container, readImage, SYSTEM_PATH } from '../../hosts/container.js';
import type { Host } from '../../hosts/host.js';
import type { Network } from '../../hosts/network.js';
import type { Api } from '../api.js';
import { IMAGE_NAME } from '../machines.js';
import type { ContainerSpec, PodObject, Volume } from '../objects.js';
import { prepareVolume } from './volumes.js';

/** Creates one container of a pod, and returns it with the command that it should run. */
export async function createContainer(
  { api, network }: { api: Api; network: Network },
  host: Host,
  pod: PodObject,
  spec: ContainerSpec,
): Promise<{ container: Container; command: string[] }> {
  const image = await findImage(host, spec.image);
  const env: Record<string, string> = {};
  const expand = (text: string): string =>
    text.replaceAll(/\$\((\w+)\)/g, (reference, name: string) => env[name] ?? reference);
  for (const { name, value = '', valueFrom } of spec.env ?? []) {
    if (valueFrom && valueFrom.fieldRef?.fieldPath !== 'metadata.name')
      throw new Error(`unsupported source of ${name}: ${JSON.stringify(valueFrom)}`);
    env[name] = valueFrom ? pod.metadata.name : expand(value);
  }
  const mounts = (spec.volumeMounts ?? []).map(async ({ name, mountPath, readOnly }) => {
    const volume = pod.spec.volumes.find((each) => each.name === name) as Volume;
    const folder = await prepareVolume(api, network.folder, pod, volume);
    return { folder, at: mountPath, isReadOnly: readOnly };
  });
  const { runAsUser = image.uid, runAsGroup, fsGroup } = pod.spec.securityContext;
  if (runAsUser === 0) throw new Error(`${spec.name} would run as root, despite runAsNonRoot`);
  const container = await Container.create(network, host, {
    uid: runAsUser,
    gid: runAsGroup,
    groups: fsGroup === undefined ? [] : [fsGroup],
    env: { ...image.env, ...env },
    isRootReadOnly: spec.securityContext.readOnlyRootFilesystem ?? false,
    openFiles: 65_536,
    mounts: [...image.mounts, ...(await Promise.all(mounts))],
  });
  const args = spec.args ?? (spec.command ? [] : image.arguments);
  return { container, command: [...(spec.command ?? image.entrypoint), ...args].map(expand) };
}

async function findImage(host: Host, name: string) {
  if (name.startsWith(`${IMAGE_NAME}:`)) return { ...readImage(), mounts: [] };
  if (!name.includes('rclone/rclone:')) throw new Error(`unknown image: ${name}`);
  const folder = dirname(await host.sh('realpath "$(command -v rclone)"'));
  return {
    uid: 0,
    env: { PATH: `/opt/rclone:${SYSTEM_PATH}`, HOME: '/' },
    entrypoint: ['rclone'],
    arguments: [],
    mounts: [{ folder, at: '/opt/rclone', isReadOnly: true }],
  };
}
