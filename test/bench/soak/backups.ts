import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { join } from 'node:path';
import { kvctlOk } from '../../support/kvctl.js';
import type { Processes } from '../speed/processes.js';
import { QuorateCluster } from '../speed/quorate.js';
import type { Workload } from './workload.js';

/**
 * Chains of a full and up to four incremental backups. The check restores the last to a new node.
 */
export function backups(processes: Processes, cluster: QuorateCluster): Workload<'backup'> {
  const folder = join(cluster.folder, 'backups');
  const backup = () =>
    kvctlOk(['backup', folder, '--full-every', '5', '--keep', '1'], {
      endpoints: cluster.endpoints,
    });
  return {
    operations: { backup },
    async check() {
      await backup();
      const restored = await QuorateCluster.start(processes, 'restored', { size: 1 });
      await kvctlOk(['restore', folder], { endpoints: restored.endpoints });
      const [actual, expected] = await Promise.all([restored, cluster].map(hashOf));
      await restored.stop();
      assert(actual === expected, 'the restored backup differs from the store');
    },
  };
}

/** Leaves out the keys with a TTL, which may expire between two scans. */
async function hashOf({ kv }: QuorateCluster): Promise<string> {
  const hash = createHash('sha256');
  for await (const { key, value, expiresAtMs } of kv.scan()) {
    if (expiresAtMs === undefined)
      hash.update(`${key.length} ${value.length} `).update(key).update(value);
  }
  return hash.digest('hex');
}
