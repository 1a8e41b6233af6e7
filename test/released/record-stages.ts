import assert from 'node:assert/strict';
import { join } from 'node:path';
import type * as Sdk from 'quorate';
import { NO_FAULT_SETTINGS } from '../../src/wire/messages/reports.js';
import { eventually } from '../support/eventually.js';
import { commitOn } from '../support/unary-calls.js';
import { HOLDERS, keysOf, keysStagedOn, listStagedKeys } from './open-stages.js';
import { archiveFolders } from './record-folders.js';
import { createReleasedCluster } from './released-cluster.js';
import { loadModule } from './releases.js';

const COMMIT_TIMEOUT_MS = 2_000;

/** Writes `stages.tar.gz`: the folders of three nodes that were killed while stages were open. */
export async function recordStages(checkout: string, target: string): Promise<void> {
  const sdk = await loadModule<typeof Sdk>(checkout, 'src/index.js');
  await using cluster = await createReleasedCluster(checkout, 3);
  await cluster.launch();
  await eventually('all nodes are finalized', async () => {
    const reports = await Promise.all(cluster.nodes.map((node) => node.status()));
    return reports.every(({ upgrade }) => upgrade?.final.includes('staged-commits'));
  });
  {
    await using kv = await sdk.connect({ endpoints: cluster.endpoints.join(), consistency: 'ALL' });
    for (const key of Object.keys(HOLDERS).flatMap(keysOf)) await kv.put(key, 'old');
  }

  // Messages reach only nodes with a higher number. No call is answered, so nothing is decided.
  const ids = cluster.nodes.map(({ id }) => id);
  await Promise.all(
    cluster.nodes.map((node, index) =>
      node.ask((client) => client.setFaults({ ...NO_FAULT_SETTINGS, dropTo: ids.slice(0, index) })),
    ),
  );
  await Promise.all(
    Object.entries(HOLDERS).map(([name, [coordinator]]) =>
      assert.rejects(
        commitOn(cluster.node(coordinator).endpoint, keysOf(name), COMMIT_TIMEOUT_MS),
        { outcome: 'unknown' },
      ),
    ),
  );
  await Promise.all(cluster.nodes.map((node) => node.stop('SIGKILL')));
  archiveFolders(cluster.folder, ids, join(target, 'stages.tar.gz'));
  for (const id of ids)
    assert.deepEqual(await listStagedKeys(join(cluster.folder, id)), keysStagedOn(id));
}
