import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import type { Api } from './api.js';
import { ZONE_LABEL, ZONES } from './machines.js';
import type { Claim } from './objects.js';

/**
 * Stands in for a storage driver. Like a cloud's disk, a volume belongs to root, has a lost+found,
 * and can move within the zone that the scheduler selects.
 */
export async function provisionVolumes(api: Api, folder: string): Promise<void> {
  await api.send('POST', '/apis/storage.k8s.io/v1/storageclasses', {
    metadata: {
      name: 'local',
      annotations: { 'storageclass.kubernetes.io/is-default-class': 'true' },
    },
    provisioner: 'quorate.test/local',
    volumeBindingMode: 'WaitForFirstConsumer',
  });
  const provisioned = new Set<string>();
  for await (const { object } of api.watch<Claim>('/api/v1/persistentvolumeclaims')) {
    const { name, namespace, uid, annotations } = object.metadata;
    const machine = annotations?.['volume.kubernetes.io/selected-node'];
    if (machine === undefined || provisioned.has(uid)) continue;
    provisioned.add(uid);
    mkdirSync(join(folder, uid), 0o755);
    mkdirSync(join(folder, uid, 'lost+found'), 0o700);
    const matchExpressions = [{ key: ZONE_LABEL, operator: 'In', values: [ZONES[machine]] }];
    await api.send('POST', '/api/v1/persistentvolumes', {
      metadata: { name: uid },
      spec: {
        accessModes: object.spec.accessModes,
        storageClassName: object.spec.storageClassName,
        capacity: object.spec.resources.requests,
        claimRef: { name, namespace, uid },
        local: { path: join(folder, uid) },
        nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions }] } },
      },
    });
  }
}
