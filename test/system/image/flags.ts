// Translates the deployment files into flags of `podman run`.

import { readFileSync } from 'node:fs';
import { expect } from 'vitest';
import type { Confinement } from '../hosts/container.js';
import { variablesOf, type Pod, type Service } from '../hosts/manifests.js';

export function flagsOfService(service: Service): string[] {
  const { environment, volumes, restart, stop_grace_period: grace, ulimits, ...rest } = service;
  expect(Object.keys(rest).toSorted(), 'settings without a flag').toEqual([
    'build',
    'command',
    'ports',
  ]);
  // Even root may lack the right to exceed its hard limit.
  const hardLimit = /^Max open files +\d+ +(\d+)/m.exec(readFileSync('/proc/self/limits', 'utf8'));
  return [
    ...flagsOfVariables(environment),
    ...volumes.map((volume) => `--volume=${volume}`),
    `--restart=${restart}`,
    `--stop-timeout=${grace.replace(/s$/, '')}`,
    `--ulimit=nofile=${Math.min(ulimits.nofile, Number(hardLimit?.[1]))}`,
    '--ulimit=nproc=4096',
  ];
}

export function flagsOfPod(pod: Pod, name: string, mounts: Confinement['mounts']): string[] {
  const { runAsUser, runAsGroup, fsGroup } = pod.securityContext;
  const [{ securityContext, resources }] = pod.containers;
  const { allowPrivilegeEscalation, readOnlyRootFilesystem, capabilities, ...rest } =
    securityContext;
  const { memory, ...otherLimits } = resources.limits;
  expect({ ...rest, ...otherLimits }, 'settings without a flag').toEqual({});
  return [
    ...flagsOfVariables(variablesOf(pod, name)),
    ...mounts.map(
      ({ folder, at, isReadOnly }) => `--volume=${folder}:${at}:${isReadOnly ? 'ro' : 'rw'}`,
    ),
    `--user=${runAsUser}:${runAsGroup}`,
    `--group-add=${fsGroup}`,
    `--read-only=${readOnlyRootFilesystem}`,
    // Unlike Podman, Kubernetes adds no writable /tmp.
    '--read-only-tmpfs=false',
    ...capabilities.drop.map((capability) => `--cap-drop=${capability}`),
    ...(allowPrivilegeEscalation ? [] : ['--security-opt=no-new-privileges']),
    `--memory=${memory}B`,
    `--stop-timeout=${pod.terminationGracePeriodSeconds}`,
  ];
}

function flagsOfVariables(env: Record<string, string>): string[] {
  return Object.entries(env).map(([name, value]) => `--env=${name}=${value}`);
}
