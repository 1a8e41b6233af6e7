import {
  chmodSync,
  chownSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { basename, dirname, join } from 'node:path';
import type { Api } from '../api.js';
import type { Claim, PodObject, Secret, Volume } from '../objects.js';

/** Returns the folder to mount. Root owns it, so the pod has access only through its `fsGroup`. */
export async function prepareVolume(
  api: Api,
  parent: string,
  pod: PodObject,
  volume: Volume,
): Promise<string> {
  const { persistentVolumeClaim, secret, projected, ephemeral } = volume;
  const claimName = ephemeral
    ? `${pod.metadata.name}-${volume.name}`
    : persistentVolumeClaim?.claimName;
  if (!claimName && !secret && !projected)
    throw new Error(`unsupported volume: ${JSON.stringify(volume)}`);
  const namespace = `/api/v1/namespaces/${pod.metadata.namespace}`;
  const setAccess = (path: string, mode: number): void => {
    chownSync(path, 0, pod.spec.securityContext.fsGroup ?? 0);
    chmodSync(path, mode);
  };
  const claim = claimName
    ? await api.get<Claim>(`${namespace}/persistentvolumeclaims/${claimName}`)
    : undefined;
  const folder = join(parent, claim?.metadata.uid ?? `${pod.metadata.uid}-${volume.name}`);
  mkdirSync(folder, { recursive: true });
  setAccess(folder, 0o2775);
  if (claim) return folder;
  const version = mkdtempSync(join(folder, '..version-'));
  setAccess(version, 0o2755);
  const { defaultMode = 0 } = secret ?? projected ?? {};
  const sources = secret
    ? [{ ...secret, name: secret.secretName }]
    : projected?.sources.map((each) => each.secret);
  for (const source of sources ?? []) {
    const { data } = await api.get<Secret>(`${namespace}/secrets/${source.name}`);
    const items = source.items ?? Object.keys(data).map((key) => ({ key, path: key }));
    for (const { key, path } of items) {
      const file = join(version, path);
      mkdirSync(dirname(file), { recursive: true });
      writeFileSync(file, data[key] as string, 'base64');
      setAccess(file, defaultMode);
    }
  }
  switchVersion(folder, basename(version));
  return folder;
}

/** Replaces all files at once, as the kubelet does: each is a link through the link `..data`. */
function switchVersion(folder: string, version: string): void {
  symlinkSync(version, join(folder, '..data_tmp'));
  renameSync(join(folder, '..data_tmp'), join(folder, '..data'));
  const present = readdirSync(folder);
  const names = readdirSync(join(folder, version));
  for (const name of names)
    if (!present.includes(name)) symlinkSync(join('..data', name), join(folder, name));
  for (const name of present)
    if (![...names, '..data', version].includes(name))
      rmSync(join(folder, name), { recursive: true });
}
