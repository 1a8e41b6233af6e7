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
  const commits = Promise.allSettled(
    Object.entries(HOLDERS).map(([name, [coordinator]]) =>
      commitOn(cluster.node(coordinator).endpoint, keysOf(name)),
    ),
  );
  // The commits must still be waiting, because a coordinator that gives up drops its own stage.
  for (const node of cluster.nodes) {
    await node.ask((client) =>
      eventually(`${node.id} has its stages`, async () => {
        const keys = keysStagedOn(node.id).map((key) => Buffer.from(key));
        const reports = await Promise.all(keys.map((key) => client.explainLocal(key)));
        return reports.every(({ stage }) => stage);
      }),
    );
  }
  await Promise.all(cluster.nodes.map((node) => node.stop('SIGKILL')));
  assert.ok((await commits).every(({ status }) => status === 'rejected'));
  archiveFolders(cluster.folder, ids, join(target, 'stages.tar.gz'));
  for (const id of ids)
    assert.deepEqual(await listStagedKeys(join(cluster.folder, id)), keysStagedOn(id));
}
